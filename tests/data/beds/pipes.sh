# A pipe from b1 to b2 has a shortcut by their own cable. That is cut for ten seconds, and then both daemons are killed.
cd "$D"
# Home has so many descriptors that it takes long to find who has the pipe.
perl -e 'open $kept[$_], "/dev/null" for 1 .. 400; fork or last for 1 .. 300; sleep' </dev/null >/dev/null 2>&1 &
counts='until (-e "stop") { syswrite STDOUT, join "", map { ++$n . "\n" } 1 .. 50 for 1 .. 100 } print STDERR "$n\n"'
mosrun -L -3 perl -e "$counts" 2>written | mosrun -L -4 perl -e "$checks" >read &
job=$!
is_direct
on b2 ip link set ib down
sleep 10
on b2 ip link set ib up
is_direct
for name in b1 b2; do on $name sh -c 'kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'; done
for name in b1 b2; do on $name mosd -f --no-balance >"$D/mosd-$name" 2>&1 & done
is_direct
# It ends while the writer stands still, and the next one is made by the new daemons.
writer=$(pgrep -P $$ -f '^perl -e until')
has_only_its_channel() { [ "$(ls /proc/$job/fd | awk '$1 >= 900' | wc -l)" = 1 ]; }
kill -STOP "$writer"
waitfor has_only_its_channel
kill -CONT "$writer"
is_direct
touch stop
wait $job
cmp read written && echo "all has arrived"
