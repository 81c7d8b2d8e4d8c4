needs prlimit
prlimit --nofile=128:128 --pid $(cat $MOS_PLAYGROUND/node-2/etc/mosix/var/mosd.pid)
out=$(timeout -s KILL 60 mosrun -L -2 perl -e '
    print syscall(2, $path = "/proc/self/whereami", 0), " ";
    pipe R, W;
    for (1 .. 60) { (fork // die "fork: $!") or close W, <R>, exit }
    close W;
    $count += !$? while wait > 0;
    print $count' 2>&1)
[ "$out" = "2 60" ] || fail "$out"
