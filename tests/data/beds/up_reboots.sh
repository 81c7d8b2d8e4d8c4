# Hosts that are shut down, crash and come back. Host 3 has only ssh open.
. "${scenario%/*}/up_common.sh"
cp "${scenario%/*}/../losses/signals.py" /run/bed
cd /run/home/tester
# A stand-in for systemd-logind, which announces a shutdown when /tmp/shutdown exists.
mkdir -p /run/systemd/system /run/bed/logind
echo 'shift 4; exec "$@"' >/run/bed/logind/systemd-inhibit
echo '[ -e /tmp/shutdown ] && echo b true || echo b false' >/run/bed/logind/busctl
sed -i '1i#!/bin/sh' /run/bed/logind/*
chmod +x /run/bed/logind/*
echo "SetEnv PATH=/run/bed/logind:/usr/bin:/bin" >>/etc/ssh/sshd_config

boot() {
    machine "$1" 7>&- 2>/dev/null
    [ "$1" != 3 ] || on 3 sh -c 'ip rule add dport 24000 prohibit; ip rule add sport 24000 blackhole'
    ip neigh flush dev lan
}
halt() {
    ip link del "port$1"
    kill -KILL "$(cat "/run/bed/pid-$1")"
    waitfor test ! -e "/proc/$(cat "/run/bed/pid-$1")"
    rm "/run/bed/booted-$1" "$D/sshd-$1"
}
# Each machine has its own pid namespace. Its init and its listening sshd are spared.
signal_all() {
    on "$1" sh -c 'pids=$(ps -eo pid=,args= | awk "\$1 > 1 && !/sleep infinity|bin.sshd/ { print \$1 }")
        for signal in TERM HUP CONT; do kill -$signal $pids; done 2>/dev/null' || :
}
logged() { waitfor grep "$1" "$(etc 1)/var/mosd.log"; }
runs_on() { me mosps -p "$1" | grep -q "^ *$1  *[^ ]*  *$2 "; }
# A node takes batch jobs before the login that has started it ends, and before home has its report.
rejoins() {
    waitfor me mosbatch "-$1" -E/ true
    logged "node $1 .* has rebooted; mosd started"
}
are_all_up() { me mosctl localstatus | grep "3 of 3 nodes"; }

boot 2
boot 3
exits 0 mos up --port 24000 host2 host3
says "node 3 .*: relayed over ssh"
me mosrun -L /usr/bin/python3 /run/bed/signals.py >"$D/workers" &
pool=$!
waitfor awk 'END { exit NR != 4 }' "$D/workers"
on 2 pgrep -x mos-forkserver >/dev/null
on 2 kill "$(cat "$(etc 2)/var/mosd.pid")"
logged "node 2 .* was stopped"
exits 0 mos up
for pid in $(cat "$D/workers"); do runs_on "$pid" 2; done
echo "a restart leaves guests in place"

signal_all 2
waitfor is_idle 2
halt 2
for pid in $(cat "$D/workers"); do waitfor runs_on "$pid" 3; done
echo "guests move to another server"

signal_all 3
waitfor is_idle 3
halt 3
: >stop
wait $pool
echo "guests return over a new ssh session"

for m in 2 3; do boot $m; done
for m in 2 3; do rejoins $m; done
waitfor are_all_up
echo "hosts rejoin"

start_job 2>"$D/errors"
migrate_job 3
on 3 touch /tmp/shutdown
waitfor is_idle 3
job_works announced
on 3 rm /tmp/shutdown
echo "logind announces a shutdown"

migrate_job 2
halt 2
boot 2
waitfor grep "process $job (sh) was lost on host2: that node has rebooted" "$D/errors"
waitfor awk '/node 2 .* has rebooted; mosd started/ { n++ } END { exit n != 2 }' "$(etc 1)/var/mosd.log"
echo "a reboot is reported"

mv .ssh/id_ed25519 key
kill_mosd 2
logged 'node 2 .*cannot rejoin: .*Permission denied.*run "mos up"'
mv key .ssh/id_ed25519
exits 0 mos up --rejoin=no
logins=$(grep -c Accepted "$D/sshd-2")
kill_mosd 2
is_down() { ! me mosctl doctor; }
waitfor is_down
# There is no event to wait for.
sleep 15
[ "$(grep -c Accepted "$D/sshd-2")" = "$logins" ] || fail "a login despite --rejoin=no"
exits 0 mos down
is_clean 1 2 3
echo "rejoining can be refused or disabled"
