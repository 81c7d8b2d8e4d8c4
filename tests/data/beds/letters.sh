# Messages from both machines to a mailbox here, while the cable is cut for ten seconds, both daemons are killed, and the mailbox moves.
mosrun "$D/order" 2 8000 "$D/stop" >"$D/said" 2>&1 &
owner=$!
senders() { test "$(pgrep -P $owner | wc -l)" = 2; }
waitfor senders
sender=$(pgrep -P $owner | head -n 1)
waitfor mosmigrate --wait "$sender" 2
on2 ip link set cable down
sleep 10
on2 ip link set cable up
waitfor alive
end='kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'
sh -c "$end"
on2 sh -c "$end"
mosd -f --no-balance >"$D/mosd-1" 2>&1 &
on2 mosd -f --no-balance >"$D/mosd-2" 2>&1 &
waitfor alive
kill -0 "$sender" && echo "it goes on"
waitfor mosmigrate --wait $owner 2
touch "$D/stop"
wait $owner && true
echo "status $?: $(cat "$D/said")"
