# No host can connect to machine 1, as behind NAT. Host 3 has only ssh open, and host 4 only IPv6.
. "${scenario%/*}/up_common.sh"
for m in 2 3 4; do machine $m; done
echo "* $(cat /etc/ssh/host_key.pub)" >/etc/ssh/ssh_known_hosts
ip addr add fd88::1/64 dev lan nodad
on 4 sh -c 'ip addr del 10.88.0.4/24 dev lan; ip addr add fd88::4/64 dev lan nodad'
for m in 2 3; do on $m ip rule add dport 24000 prohibit; done
on 3 ip rule add sport 24000 blackhole

exits 0 mos up --port 24000 host2 host3 fd88::4
says "node 2 .*: relayed over TCP"
says "node 3 .*: relayed over ssh; .* open TCP port 24000"
says "node 4 (fd88::4, 127.0.64.4): relayed over TCP"
says "node 4 .*: relayed through node 1 to host2, host3"
says "No fault found"
echo "paths are chosen"

start_job
for m in 1 2 3 4; do echo "out-of-order 1" >"$(etc $m)/queue.conf"; done
for m in 2 4 3; do
    migrate_job $m
    [ "$(me mosbatch -$m hostname)" = host$m ]
    [ "$(me mosrun -q -L -$m sh -c 'echo queued | cat')" = queued ]
done
for m in 1 2 3 4; do rm "$(etc $m)/queue.conf"; done
exits 0 mosmon
lacks "cut\|down"
exits 0 ssh host3 .local/state/mos/host3/bin/mosctl doctor
echo "everything works"

# Data is in flight in both directions while the carriers are replaced.
streams=
for m in 2 3; do
    perl -e 'until (-e $ARGV[0]) { print ++$n, "\n" for 1 .. 5000; select undef, undef, undef, .02 }' "$D/stop" |
        tee "$D/sent-$m" | me mosbatch -$m -i cat >"$D/received-$m" &
    streams="$streams $!"
done
exceeds() { [ "$(stat -c %s "$1")" -gt "$2" ]; }
flows() { for it in 2 3; do waitfor test -s "$D/sent-$it"; waitfor exceeds "$D/received-$it" "$(stat -c %s "$D/sent-$it")"; done; }
kill_ssh() { kill -9 $(pgrep -x ssh); }
flows
kill_ssh
flows
ip addr del 10.88.0.1/24 dev lan
ip addr add 10.88.0.9/24 dev lan
flows
exits 0 mosmigrate --wait "$job" home
# Streams resume at once, but a node counts as up only after the next gossip.
all_respond() { me mosctl localstatus | grep -q "4 of 4 nodes respond"; }
waitfor all_respond
migrate_job 3
echo "links resume"

# Like a password, this key is available only to the command.
key=/run/home/tester/.ssh/id_ed25519
mv $key $key.hidden
kill_ssh
waitfor grep 'Permission denied.*run "mos up"' "$(etc 1)/var/mosd.log"
exits 0 env MOS_SSH="ssh -i $key.hidden" mos up
flows
mv $key.hidden $key
: >"$D/stop"
for stream in $streams; do wait "$stream"; done
for m in 2 3; do cmp "$D/sent-$m" "$D/received-$m"; done
echo "a login is repeated"

exits 0 mos down
end_job
is_clean 1 2 3 4
waitfor sh -c '! pgrep -x ssh'
echo removed
