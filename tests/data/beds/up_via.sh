# mos up --via with --listen. The nodes are on machines 2 and 3, which cannot reach the laptop.
. "${scenario%/*}/up_joins.sh"
. "${scenario%/*}/up_vias.sh"
echo "SetEnv PATH=/run/bed/tools" >>/etc/ssh/sshd_config
mkdir /run/bed/tools
cp -s /usr/bin/* /run/bed/tools 2>/dev/null || true
rm -f /run/bed/tools/sbatch
for m in 2 3 4; do ln -s home-1 "$D/home-$m"; done
for m in 2 3; do
    bare_machine $m /bin/sh 2001
    on $m ip route add prohibit 10.88.0.1
done
machine 4 /bin/sh 2001
tc qdisc add dev lan root tbf rate 50mbit burst 64k latency 50ms

exits 127 mos up --via host4 --sbatch '-t 1' -- true
says "host4: sbatch is not in the PATH"
exits 1 mos up --via host4 --listen missing/join
says "host4: /run/home/tester/missing/join: No such file"
exits 127 mos up --via host4 --listen join --interface ib9 -- true
says "host4 has no usable IPv4 address on ib9"
new_logins 3
all_are_clean
echo "failures are reported"

# add_node NAME MACHINE JOB: runs the command that JOB has printed.
add_node() {
    logs "$3" "run this on it"
    start "$1" "$2" $(sed -n 's/.*run this on it: \(.*\) \[.*/\1/p' "$3.log") --cpus 1
}
# The bytes that the laptop has sent and received, except in bandwidth tests. mosd records a test when it ends.
traffic() {
    cat /proc/net/dev "$(cat job.root)/etc/mosix/var/link-tests" 2>/dev/null |
        awk '$1 == "lan:" { sum += $2 + $10 } NF == 2 { sum -= $1 + $2 } END { printf "%d\n", sum }'
}
is_traffic_below() { [ "$(traffic)" -lt "$1" ]; }
move() { await me env MOSIX_ROOT="$(cat "$1.root")" mosmigrate --wait "$(cat "$1.pids")" "$2"; }
answers() { echo "$2" >&7; logs "$1" "^$2"; }
cat >echo.pl <<'END'
open my $random, "<", "/dev/urandom";
sysread $random, $memory, 30e6;
system "printf %s \"\$MOSIX_ROOT\" >$ARGV[0].root; echo $$ >$ARGV[0].pids";
open my $input, "<", "input";
$| = 1;
print while <$input>;
END
me mkfifo input
start job 1 mos up --via host4 --listen join -- -L perl echo.pl job
add_node first 2 job
await test -s job.pids
exec 7>input
add_node second 3 job
logs job "node 3 (host3) has joined"
[ "$(stat -c %a join)" = 600 ] || fail "the file is readable"
move job 2
answers job one
no_port_is_open
new_logins 1
echo "one login, and no open port"

before=$(traffic)
tell first TERM
ended first 0
answers job two
are_at job 3 || fail "not on node 3"
await is_traffic_below $((before + 10000000))
echo "a handover does not cross the laptop's link"

move job preempt
answers job thawed
await are_at job 3
echo "a process is frozen on the laptop"

await_reuse
add_node stalled 2 job
await sh -c '[ $(grep -c "node 2 (host2) has joined" job.log) = 2 ]'
link=$(on 2 pgrep -x mos-link)
on 2 kill -STOP "$link"
move job home
move job 3
answers job three
on 2 kill -CONT "$link"
echo "a stalled node blocks no other"

break_ssh
answers job four
new_logins 1
# The old session stays open, and gets no more packets.
ip addr del 10.88.0.1/24 dev lan
logs job "connection to host4 is interrupted"
ip addr add 10.88.0.9/24 dev lan
logs job "connection to host4 is restored"
answers job five
are_at job 3 || fail "not on node 3"
exec 7>&-
ended job 0
lacks lost
for name in second stalled; do ended $name 0; done
new_logins 1
all_are_clean
echo "a broken connection is replaced"

start lost 1 mos up --via host4 --listen join -- --survive -L perl echo.pl lost
add_node first 2 lost
await test -s lost.pids
exec 7>input
move lost 2
on 4 kill -TERM $(on 4 pgrep -n -f 'up --relay')
logs lost "connection to host4 was lost"
answers lost survived
exec 7>&-
ended lost 0
ended first 1
all_are_clean
echo "the end of the relay is reported"

start up 1 mos up --via host4 --listen join
ended up 0
add_node first 2 up
await shows "1 node with 1 CPU"
start kept 1 mosrun -L perl echo.pl kept
await test -s kept.pids
exec 7>input
move kept 2
exits 0 mos down
ended first 0
answers kept home
exec 7>&-
ended kept 0
all_are_clean
echo "mos down brings processes home"
