# A scenario for kernels.sh: real cgroup v2 on machine 1.
cg=/sys/fs/cgroup
mount -t cgroup2 none $cg || fail "no cgroup v2"
echo '+cpu +memory' >$cg/cgroup.subtree_control
mkdir -p $cg/node/mosd $cg/job
reports() { mosctl status $1 | grep -q "$2"; }
in_job() { echo 0 >$cg/job/cgroup.procs; exec "$@"; }

# The limits of an ancestor apply, even if they are set while mosd runs.
pidof mosd >$cg/node/mosd/cgroup.procs
speed=$(mosctl status 1 | awk '/^Speed/ { print $2 }')
echo '50000 100000' >$cg/node/cpu.max
echo 96M >$cg/node/memory.max
waitfor reports 1 "^Speed: *$((speed / 2)) units"
waitfor reports 1 '^Memory.* of 96 MB'
echo 80M >$cg/node/memory.high
waitfor reports 1 '^Memory.* of 80 MB'
echo max >$cg/node/cpu.max
waitfor reports 1 "^Speed: *$speed units"

# A process returns to a cgroup that is full of active page cache.
echo 64M >$cg/job/memory.max
in_job mosrun -L -2 hold 16 >/tmp/ready & p=$!
waitfor test -s /tmp/ready
insmod /bin/loop.ko && truncate -s 54M /tmp/disk && losetup /dev/loop0 /tmp/disk || fail losetup
exec 3</dev/loop0
for pass in 1 2 3; do (in_job dd if=/dev/loop0 of=/dev/null bs=64k 2>/dev/null); done
active=$(awk '$1 == "active_file" { print $2 }' $cg/job/memory.stat)
[ $active -gt $((48 << 20)) ] || fail "only $active bytes of active page cache"
mosmigrate --wait $p home || fail "it cannot return"
grep -q '^oom_kill 0' $cg/job/memory.events || fail "the OOM killer ran"
kill $p

# The guest on the other machine is suspended while the job is frozen.
in_job mosrun -L -2 gap >/tmp/running & p=$!
waitfor test -s /tmp/running
while kill -0 $p 2>/dev/null; do
    echo "freezing the job"
    echo 1 >$cg/job/cgroup.freeze
    sleep 10
    echo 0 >$cg/job/cgroup.freeze
    sleep 2
done
wait $p || fail "gap: status $?"

# getcpu works in the copy of another kernel's vDSO.
mosrun getcpu threads 2 0 0 || fail "getcpu: status $?"
