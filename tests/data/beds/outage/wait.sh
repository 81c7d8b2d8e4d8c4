# Jobs of all kinds during an outage that is longer than the network timeout. Machine 3 also loses its route.
counts='$| = 1; until (-e "stop") { print ++$n, "\n"; select undef, undef, undef, .1 }'
catches='$| = 1; $SIG{INT} = $SIG{TERM} = sub { print "caught\n" }; print "1\n"; sleep 1 until -e "stop"'
report() { for name; do finish $name; echo "$name $status" $(sed 's/10.87.0.//; s/is unreachable; waiting up to 40 minutes for it/waits/; s/: Connection reset.*//; s/process .* was \(lost on .\):.*/\1/' $name.err); done; }

job plain mosrun -L -2 perl -e "$counts"
job family mosrun -L -2 sh -c 'perl -e "$0" | cat' "$counts"
job unrouted mosrun -L -3 perl -e "$counts"
job batch mosbatch -2 perl -e "$counts"
job killed mosrun -L -2 perl -e "$counts"
job interrupted mosrun -L -2 perl -e "$catches"
job handled mosrun -L -2 perl -e "$catches"
kill -INT "$(cat handled.pid)"
waitfor grep caught handled.out
job cancelled mosbatch -2 perl -e "$counts" cancelled
job early mosbatch -2 perl -e "$counts" cancelled
job evicted mosrun -L -4 perl -e "$counts"
job rebooted mosrun -L -4 perl -e '$| = 1; print "1\n"; pipe R, W; <R>'
waitfor mosmigrate --wait "$(cat rebooted.pid)" 5
job rebooted-batch mosbatch -5 perl -e "$counts"
job survivor mosrun --survive perl -e '$| = 1; print "1\n"; select undef, undef, undef, .1 until -e "cut"; print "2\n"'
waitfor mosmigrate --wait "$(cat survivor.pid)" 2
printf old >shared
job mapper mosrun ./mapper shared stop
waitfor mosmigrate --wait "$(cat mapper.pid)" 2
# Its first syscall comes after more keepalives than the kernel allows for a connection without a route.
job quiet mosrun -L -3 perl -e '$| = 1; print "1\n"; sleep 25; print "2\n"'

isolate 2 4 5
on 3 ip link set cable down
sleep 30 & outage=$!
touch cut
kill "$(cat killed.pid)"
kill -INT "$(cat interrupted.pid)" "$(cat early.pid)"
waitfor grep unreachable cancelled.err
kill -INT "$(cat cancelled.pid)"
# These two may end before the user is told to wait.
for name in killed interrupted; do
    finish $name
    echo "$name $status" $(grep -o "its signal handler cannot run" $name.err)
done
report early cancelled survivor
waitfor sh -c 'mosps -Aw | grep "its node is unreachable"'
waitfor sh -c 'mosps -Aw | grep "batch job; its node does not respond"'
waitfor on 2 sh -c 'mosps -Vw | grep "its home node is unreachable"'
waitfor grep "process $(cat mapper.pid) is paused" log
(printf new 1<>shared) & writer=$!
on 4 mosctl expel >/dev/null 2>&1
for name in rebooted rebooted-batch evicted; do waitfor grep unreachable $name.err; done
crash 5
boot 5
report rebooted rebooted-batch

wait $outage
rejoin 2 4
on 3 ip link set cable up
waitfor on 2 sh -c '! pgrep -f "cancelle[d]"'
report evicted quiet
wait $writer
touch stop
report plain family unrouted batch handled mapper
for name in plain family unrouted batch survivor quiet; do seq "$(wc -l <$name.out)" | cmp - $name.out; done
tail -n 1 mapper.out
