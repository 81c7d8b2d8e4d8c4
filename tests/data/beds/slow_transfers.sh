# Jobs that move much data, from a home with one CPU to a server with three, over 30 ms and 50 Mbit/s.
cd "$D"
export MOS_PROGRAMS="$D/history"
sh "${scenario%/*}/delay.sh" 30e-3 50e6

stop='pid=$MOSIX_ROOT/etc/mosix/var/mosd.pid; kill $(cat $pid); flock $pid true'
sh -c "$stop"
on2 sh -c "$stop"
mosd -f --cpus 1 >mosd-1 2>&1 &
on2 mosd -f --cpus 3 >mosd-2 2>&1 &
waitfor alive

job="python3 ${scenario%/*}/slow_transfers.py"
has_cpus() { [ "$(mos nproc)" = 4 ]; }
waitfor has_cpus

mosrun $job writer
echo "a writer returns"
mosrun $job reader
echo "a reader returns during its read"
mosrun --workers $job writing_pool
echo "a pool that writes stays at home"
mosrun --workers $job computing_pool
echo "a pool that computes leaves"
