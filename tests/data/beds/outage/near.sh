# Machine 2 is the fastest, but 30 ms and 50 Mbit/s away. A process of 100 MB loses machine 3.
sh "${scenario%/*}/../delay.sh" 30e-3 50e6
for node in 3 4; do
    ip rule add priority 1 iif lo to 10.87.0.$node lookup main
    ip rule add priority 1 iif cable from 10.87.0.$node lookup local
done
# With --cpus, the servers do not count other tests as their load.
start_mosd() { on "$1" mosd -f --no-balance --cpus 1 >>"mosd-$1" 2>&1 & }
for node in 2 4 5; do crash $node; done
echo 20000 >node-2/etc/mosix/speed
boot 2
boot 4
# Only a mosd that balances tests the bandwidth.
pid=$MOSIX_ROOT/etc/mosix/var/mosd.pid
kill "$(cat "$pid")"
flock "$pid" true
MOS_LOG=info mosd -f >>mosd-1 2>&1 &
for node in 2 3 4; do waitfor mosrun -$node true; done

job large mosrun --survive -b -h perl -e '$| = 1; $x = "x"; $x x= 1e8; print "1\n";
    sleep 1 until -e "go"; mkdir "effect" or die; sleep 1 until -e "stop"'
waitfor grep "link to 10.87.0.2" mosd-1
mosctl stay >/dev/null
mosmigrate --wait "$(cat large.pid)" 3
# Before its first effect, it would simply roll back at home.
touch go
waitfor test -d effect
on 3 pkill -9 -f '^mos-host'
waitfor grep "and continues" mosd-1
grep -o "continues .*" mosd-1
touch stop
finish large
echo "status $status"
