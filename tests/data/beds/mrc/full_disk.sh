# A write that fails never leads to the loss of another file.
. "${scenario%/*}/common.sh"
target 2
work tester
mkdir small
mount -n -t tmpfs -o size=20m small small
as tester sh -c 'mkdir other; echo old | tee small/f >other/f'
expect 0 "$(stat -f -c '%b %S %l' . small)" mrc host2 stat -f -c '%b %S %l' . small

# The disk fills after the open, so the job learns nothing from its write.
expect 255 "*now read-only*No space*" mrc -d small -d other -C "$PWD/small" host2 sh -c '
    exec 3>new; fallocate -l $((20 * 1024 - 4))k fill; echo new >&3
    mv new f; cat new >f; ln new published; truncate -s 0 f; rm f ../other/f; rm new'
expect 0 "old?old" cat small/f other/f
expect 0 "f?fill" ls small

# It is full at the open, so the write fails and the job can recover.
expect 255 "*No space*" mrc -d small -C "$PWD/small" host2 sh -c '
    echo new >new && mv new f; rm fill; echo new >retried'
expect 0 "old?new" cat small/f small/retried
