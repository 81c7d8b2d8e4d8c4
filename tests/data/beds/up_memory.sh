# mos down with a job whose peak size does not fit at home, and a host with a binary in /var/tmp.
. "${scenario%/*}/up_common.sh"
machine 2
cp "${scenario%/*}/../memory/returns.py" /run/bed
cd /run/home/tester
on 2 mount -n -o remount,bind,noexec /run/home
exits 0 mos up host2 -- true
on 2 find /var/tmp -name 'mos-*' -type f | grep -q . || fail "no binary in /var/tmp"

mount -n -t tmpfs -o mode=755 mock /sys/fs/cgroup
echo $((64 << 20)) >/sys/fs/cgroup/memory.max
echo 0 >/sys/fs/cgroup/memory.swap.max
exits 0 mos up host2
me mosrun -L /usr/bin/python3 /run/bed/returns.py shrunk 80 >job.out &
shell=$!
waitfor test -e ready
for host in "" host2; do
    exits 1 mos down $host
    says "need up to [0-9]* MB of memory, but only [0-9]* MB are free at home"
done
nodes_are 1 2
echo refused

exits 0 mos down --force
says "warning: .* MB of memory"
: >stop
wait $shell
[ "$(cat job.out)" = 0 ] || fail "the job ended on node $(cat job.out)"
echo forced

is_clean 2
echo "no binary remains"
