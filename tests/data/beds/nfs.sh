# Files on NFS, in a virtual machine that mounts its own export and has no network device. $1 is a
# scratch directory with mos, unlinked, view and reader in $1/root/bin, $2 an unpacked kernel with
# uncompressed modules, and $3 "scenario", "direct" or "traced". Prints "passed" on success.
set -eu
cd "$1/root"
mkdir -p proc sys dev tmp modules export nfs
cp -L "$(command -v busybox)" bin/busybox
for name in $(bin/busybox --list); do [ -e "bin/$name" ] || ln -s busybox "bin/$name"; done
for module in sunrpc grace lockd nfs_acl auth_rpcgss nfsd netfs fscache nfs dns_resolver nfsv4; do
    find "$2" -name "$module.ko" -exec cp {} modules/ \;
    echo $module >>modules/order
done

cat >scenario <<'END'
set -e
cd /tmp
# The server grants no delegation, and the client therefore no lease, although nobody writes.
echo 0 >/proc/sys/fs/leases-enable
echo old >/export/data; mkfifo in
MOS_DISABLE=remote-shm mosrun view /nfs/data private <in >out &
exec 3>in; echo >&3
until grep -q old out; do kill -0 $!; usleep 50000; done
mosmigrate --wait $! 2 2>&1 | tee said
grep -q "file server grants no lease" said
# A file that cannot be written needs none, as on a read-only NFS root.
chmod a-w /nfs/data; mount -o remount,bind,ro /nfs
mosmigrate --wait $! 2
exec 3>&-; wait $!
mount -o remount,bind,rw /nfs
# A shared mapping needs none either once the file's change time is reliable, and shows a write.
echo old >/nfs/shared
until [ $(date +%s) -gt $(($(stat -c %Z /nfs/shared) + 2)) ]; do usleep 100000; done
MOS_DISABLE=remote-shm mosrun view /nfs/shared <in >out2 &
exec 3>in; echo >&3
until grep -q old out2; do kill -0 $!; usleep 50000; done
mosmigrate --wait $! 2
echo new 1<>/nfs/shared; echo >&3
exec 3>&-; wait $!; grep -q new out2
echo 1 >/proc/sys/fs/leases-enable

for how in "unlinked open" "--tree unlinked open" "--tree unlinked map"; do
    rm -f ready go /nfs/c.1; echo a >/nfs/a; echo x >/nfs/x
    mosrun -C /nfs/c $how /nfs/a /nfs/x >/nfs/out </dev/null &
    until [ -e ready ]; do kill -0 $!; usleep 50000; done
    ls /nfs/.nfs*
    mosmigrate --wait $! chkexit; wait $!
    while ls /export/.nfs* >/dev/null 2>&1; do usleep 50000; done
    touch go; mosrun -R /nfs/c.1
    [ "$(cat /nfs/out)" = ax ]
done
echo passed
END

# Hosts use /nfs. The job has a mount of its own, with a separate page cache as on another machine.
cat >direct <<'END'
set -e
if [ $# = 0 ]; then exec unshare -m sh $0 job; fi
cd /tmp; mkfifo in out store stored
umount /nfs
mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1,sec=sys,nosharecache 127.0.0.1:/ /nfs
start() { mosrun -L -2 reader $file <in >out 5>&- & exec 3>in 4<out; }
stop() { exec 3>&- 4<&-; wait $!; }
# check WHAT [CONDITION]: the condition is on the KiB that went through home.
check() {
    echo >&3; read sum sent <&4; echo "$1: $sent KiB through home"
    [ $sum = $(echo | reader $file | cut -d' ' -f1) ]
    [ $sent ${2:-} ]
}
file=/nfs/data
exec 5>$file; head -c 4194304 /dev/urandom >&5
start; check "just written" "-lt 512"
echo changed | dd of=$file bs=1k seek=3000 conv=notrunc 2>/dev/null
check "changed while open"; stop; exec 5>&-

reader $file store <store >stored & exec 6>store 7<stored
for round in 1 2; do
    start; check "reopened" "-lt 512"
    echo >&6; read line <&7; check "mapped write"; stop
done
exec 6>&- 7<&-; wait

start; check "before the restart" "-lt 512"
echo 0 >/proc/fs/nfsd/threads; echo 1 >/proc/sys/vm/drop_caches
(sleep 3; sh /serve) 3>&- &
check "server restart"; stop; wait
start; check "after the restart" "-lt 512"; stop

# The hosts now have another file of the same server, with the same size, under this path.
head -c 4194304 /dev/urandom >/nfs/other
nsenter -t 1 -m mount -o bind /nfs/other $file
start; check "another file" "-ge 4096"; stop
echo passed
END

# A write to /export is that of another machine, which the client's attribute cache hides from lstat(2).
cat >traced <<'END'
set -e
cd /tmp; mkfifo in out
mkdir -p /export/site-packages/old; for n in $(seq 40); do echo $n >/export/site-packages/old/$n.py; done
until [ $(date +%s) -gt $(($(stat -c %Z /export/site-packages/old) + 3)) ]; do usleep 100000; done
mosrun -L -2 sh -c 'while read line; do
    for file in /nfs/site-packages/old/*; do read line <$file; done; echo /nfs/site-packages/*
done' <in >out & exec 3>in 4<out
for round in 1 2 3; do echo >&3; read names <&4; done
grep -q 'opened from the manifest' $MOS_LOG_FILE
mkdir /export/site-packages/new; echo >&3; read names <&4
[ "$names" = "/nfs/site-packages/new /nfs/site-packages/old" ]
exec 3>&-; wait $!

# The server's quota is hidden, so each of the 1,000 writes must wait for its result.
head -c 16000 /dev/urandom >data; : >$MOS_LOG_FILE
mosrun -L -2 dd if=data of=/nfs/copy bs=16
cmp data /export/copy
echo "$(grep -c 'request [0-9]' $MOS_LOG_FILE) requests"
[ $(grep -c 'request [0-9]' $MOS_LOG_FILE) -ge 1000 ]
echo passed
END
cp "$3" chosen
[ "$3" != traced ] || echo mos::guest::fs::cache::software=trace,mos::migrate::deputy=trace >filter

cat >serve <<'END'
# Fill the kernel's export caches, as mountd would. The flags are fsid and no_subtree_check.
never=2147483647
echo "nfsd 127.0.0.1 $never local" >/proc/net/rpc/auth.unix.ip/channel
echo "local /export $never 9216 0 0 0" >/proc/net/rpc/nfsd.export/channel
printf '%s\n' "local 1 \\x00000000 $never /export" >/proc/net/rpc/nfsd.fh/channel
echo "-3 +4" >/proc/fs/nfsd/versions
echo 10 >/proc/fs/nfsd/nfsv4gracetime; echo 10 >/proc/sys/fs/nfs/nlm_grace_period
echo 2 >/proc/fs/nfsd/threads
END

cat >init <<'END'
#!/bin/sh
export PATH=/bin HOME=/tmp
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
ip link set lo up
while read module; do insmod /modules/$module.ko; done </modules/order
[ ! -e /filter ] || export MOS_LOG=$(cat /filter) MOS_LOG_FILE=/tmp/log
# With less than 1 GiB free, writes would wait on any filesystem.
mount -t tmpfs -o size=2g export /export; mount -t nfsd nfsd /proc/fs/nfsd
sh /serve
mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1,sec=sys 127.0.0.1:/ /nfs &&
    mos playground -n 2 --no-balance -- sh /chosen
poweroff -nf
END
chmod +x init
find . | cpio -o -H newc --quiet >../image
# The clock counts instructions, so that a busy host cannot make a direct read time out.
exec qemu-system-x86_64 -M q35 -accel tcg -cpu Haswell-noTSX -m 256 -nodefaults -display none \
    -icount shift=0 -no-reboot -serial stdio -kernel "$2"/boot/vmlinuz* -initrd ../image \
    -append "console=ttyS0 quiet panic=-1 no_timer_check" </dev/null
