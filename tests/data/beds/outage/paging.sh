# An outage begins during post-copy, from home and from a third node.
for node in 2 3; do on $node sh -c 'kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'; done
export MOS_LATE=always MOS_LIVE_FROM=1000000000000
for node in 2 3; do start_mosd $node; waitfor mosrun -$node true; done
holds='$| = 1; $data = "x"; $data x= 20e6; print "1\n"; select undef, undef, undef, .1 until -e "stop"; print $data =~ tr/x//, "\n"'
in_post_copy() { [ "$(mosps -Aw | grep -c "still being transferred")" = "$1" ]; }
job direct mosrun perl -e "$holds"
job onward mosrun perl -e "$holds"
waitfor mosmigrate --wait "$(cat onward.pid)" 2
waitfor in_post_copy 0
on switch tc qdisc add dev port3 root tbf rate 20mbit burst 128kb latency 10ms
for name in direct onward; do mosmigrate "$(cat $name.pid)" 3; done
waitfor in_post_copy 2
isolate 3
sleep 25
on switch tc qdisc del dev port3 root
rejoin 3
touch stop
for name in direct onward; do finish $name; echo "$name $status $(tail -n 1 $name.out)"; done
