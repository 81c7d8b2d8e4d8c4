# The life of a personal cluster. If root runs this, the user has another uid on each machine.
. "${scenario%/*}/up_common.sh"
machine 2
machine 3
echo "Authorized users only" >"$D/home-3/banner"

exits 1 mos up host2 -- unknown
says "^mos up: unknown: no such command, and no usable host: .*Could not resolve"
is_clean 1 2

exits 0 mos up host2
says "node 2 (host2, 10.88.0.2): a test process migrated"
says "No fault found"
grep -qx required "$(etc 2)/encryption"
says "node 2 .*: \(direct, with kernel TLS\|relayed over TCP; .*modprobe tls\)"
[ "$(me mosbatch -2 hostname)" = host2 ]
start_job
migrate_job 2
echo created

exits 1 mos up unknown -- host3
says "^mos up: unknown: .*Could not resolve"
says "node 2 .*: running"
nodes_are 1 2 3
migrate_job 3
echo extended

exits 0 mos down
is_clean 2 3
end_job
is_clean 1
echo removed
