# The cable is cut and repaired while 1,000 jobs from both machines are queued.
mount -o remount,size=16m "$D/node-1/etc/mosix/var"
# With --cpus, the load of the test machine does not hold the queue.
restart='kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid); mosd --no-balance --cpus 64'
sh -c "$restart"
on2 sh -c "$restart"
limit() { for node in 1 2; do echo "max-running $1" >"$D/node-$node/etc/mosix/queue.conf"; done; }
lists() { [ "$(mosq listall | wc -l)" = "$1" ]; }
ran() { [ "$(wc -l <"$D/ran-1")" -ge "$1" ] && [ "$(wc -l <"$D/ran-2")" -ge "$1" ]; }

limit 0
submit='for n in $(seq 500); do mosrun -q$((50 + n)) -h sh -c "echo $n >>$0" & done'
sh -c "$submit" "$D/ran-1"
on2 sh -c "$submit" "$D/ran-2"
waitfor lists 1000
limit 1
waitfor ran 30
ip link set cable down
waitfor ran 150
ip link set cable up
mosq wait
on2 mosq wait
for node in 1 2; do seq 500 | cmp - "$D/ran-$node"; done
echo "each job ran once, in order"

# Gossip passes, but no TCP connection reaches the manager, even on a link that the manager has opened.
limit 0
on2 ip rule add ipproto tcp prohibit
on2 sh -c "$restart"
on2 mosrun -Q echo "-Q ran" 2>&1 | grep -o -e "the queue is unavailable" -e "-Q ran"
