# Machine 1 is a laptop: first on the hosts' network, then behind machine 4, which does NAT.
# Host 3 has only ssh open, and needs a password.
. "${scenario%/*}/up_common.sh"
for m in 2 4; do machine $m; done
sed -i 's/^PasswordAuthentication no/PubkeyAuthentication no/' /etc/ssh/sshd_config
sed -i /BatchMode/d /etc/ssh/ssh_config
machine 3
accounts=$(perl -pe 's/^tester:\K\*/crypt "sesame", q($5$salt)/e' /run/bed/passwd-3)
echo "$accounts" >/run/bed/passwd-3
on 3 nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }
    add rule ip wall in iif lan tcp dport != 2222 reject'

# Runs a command on a terminal that is closed afterwards. It must ask for the password once.
with_password() {
    exits 0 /usr/bin/python3 -c 'import os, pty, sys
def read(fd):
    text = os.read(fd, 4096)
    if b"password:" in text:
        os.write(fd, b"sesame\n")
    return text
sys.exit(pty.spawn(sys.argv[1:], read) != 0)' "$@" </dev/null 7>&-
    [ "$(grep -c password: "$D/out")" = 1 ] || fail "not one prompt"
}
lease() { ip -4 addr flush dev lan; ip addr add "$1/24" dev lan valid_lft 3600 preferred_lft 3600; }
returns() { job_works "$1"; exits 0 mosmigrate --wait "$job" home; }

lease 10.88.0.1
exits 0 mos up host2
# A direct path cannot follow a change of address.
if grep -q "with kernel TLS" "$D/out"; then next=10.88.0.1; else next=10.88.0.9; fi
start_job
migrate_job 2
lease $next
returns moved
end_job
exits 0 mos down
echo "a new lease"

on 4 sh -ec 'ip addr add 192.168.7.1/24 dev lan; cd /proc/sys/net/ipv4
    echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects >/dev/null'
on 4 nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }
    add rule ip nat out ip saddr 192.168.7.0/24 masquerade random'
join() { lease "$1"; ip route add default via 192.168.7.1; }
join 192.168.7.2
with_password mos up host2 host3
says "node 2 .*: relayed over TCP"
says "node 3 .*: relayed over ssh"
start_job
for m in 2 3; do migrate_job $m; done
echo NAT

me mosrun -L -2 perl -e '$| = 1; until (-e $ARGV[0]) { print ++$n, "\n"; select undef, undef, undef, .1 }' \
    "$D/stop" >"$D/count" 2>/dev/null 7>&- &
counter=$!
waitfor test -s "$D/count"
ip link set port4 down
laptop=$(pgrep -u tester)
kill -STOP $laptop
for m in 2 3; do
    until on $m env MOSIX_ROOT=/run/home/tester/.local/state/mos/host$m mosps -Vw |
        grep -q "home node is unreachable"; do sleep 1; done
done
ip link set port4 up
kill -CONT $laptop
job_works awake
echo suspended

join 192.168.7.3
with_password mos up
returns reattached
: >"$D/stop"
wait $counter
seq "$(wc -l <"$D/count")" | cmp - "$D/count"
echo "one prompt for each login"

with_password mos down
end_job
is_clean 1 2 3
with_password mos up host3 -- sh -c 'trap "" INT; kill -INT 0; mosbatch -2 hostname'
says "host3.$"
lacks lost
echo removed
