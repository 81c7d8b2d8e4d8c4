# A connection from a2 to a1, whose processes are at b1 and b2. The cable between the homes is cut, and all daemons are killed.
cd "$D"
joined='use IO::Socket::INET; $at = "10.8.1.1:7000";
    $socket = shift ? IO::Socket::INET->new(LocalAddr => $at, Listen => 1)->accept : IO::Socket::INET->new($at);
    open STDIN, "+<&", $socket or die; exec @ARGV'
counts='open OUT, ">&=0"; until (-e "$ARGV[0]/stop") { syswrite OUT, join "", map { ++$n . "\n" } 1 .. 50 for 1 .. 100 } print "$n\n"'
perl -e "$joined" 1 mosrun -L -4 perl -e "$checks" >read &
reader=$!
waitfor grep -q ':1B58 .* 0A ' /proc/net/tcp
on a2 perl -e "$joined" 0 mosrun -L -3 perl -e "$counts" "$D" >written &
writer=$!
is_direct
on a2 ip link set ib down
is_direct
on a2 ip link set ib up
end='kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid)'
sh -c "$end"
mosd -f --no-balance >"$D/mosd-a1" 2>&1 &
for name in a2 b1 b2; do on $name sh -c "$end"; on $name mosd -f --no-balance >"$D/mosd-$name" 2>&1 & done
# It ends with the reader's move, and the next one is made by the new daemons.
waitfor mosmigrate --wait $reader home
waitfor mosmigrate --wait $reader 4
is_direct
touch stop
wait $writer
wait $reader
cmp read written && echo "all has arrived"
