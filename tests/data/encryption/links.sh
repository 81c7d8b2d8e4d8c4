# In a playground: node 1 calls nodes 2 and 3, which reach each other through it.
etc() { echo "$MOS_PLAYGROUND/node-$1/etc/mosix"; }
a1=$(address 1) a2=$(address 2) a3=$(address 3)
echo "$a2 udp" >"$(etc 1)/links"
mossetpe 2>&1 | grep -q 'links:1: expected' || fail "an invalid line was accepted"
printf '%s\n' "$a2 tcp $a2" "$a3 tcp $a3" >"$(etc 1)/links"
printf '%s\n' "$a1 accept" "$a3 via $a1" >"$(etc 2)/links"
printf '%s\n' "$a1 accept" "$a2 via $a1" >"$(etc 3)/links"
for n in 3 2 1; do : >"$(etc $n)/single-user"; mos at $n mossetpe || fail "node $n"; done
mosd3=$(cat "$(etc 3)/var/mosd.pid")
link3=$(pgrep -P $mosd3)

mkfifo input
mosrun -L -2 sh -c 'while read line; do (echo $line); done' <input >output 2>errors & job=$!
exec 7>input
works() { echo $1 >&7; until_ok grep -x $1 output; }
works first
until_ok mosmigrate --wait $job 3
works onward

if [ "$(id -u)" = 0 ]; then
    proxy=$(find "$(etc 1)/var" -lname $a2 -printf %f):$(sed -n 's/^tcp //p' "$(etc 1)/ports")
    is_answered() {
        perl -MIO::Socket -e '$> = shift; $s = IO::Socket::INET->new(shift) or die;
            print $s "MOSNODE1", "\0" x 36; exit !sysread $s, $_, 1' $1 ${proxy#proxy-}
    }
    is_answered 0 && ! is_answered 65534 || fail "the proxy must serve only its owner"
fi

# Invalid handshakes and requests end only their own connections.
(cd "$(etc 3)" && perl -MIO::Socket -e 'srand 1; $SIG{PIPE} = "IGNORE";
    for $length (0 .. 50, 65535) {
        $junk = pack "C*", map rand 256, 1 .. $length;
        $tcp = IO::Socket::INET->new($ARGV[0]) or die;
        print $tcp "MOSLINK1", pack "v/a", $junk;
        $unix = IO::Socket::UNIX->new(Peer => "var/link.sock", Type => SOCK_SEQPACKET) or die;
        send $unix, $junk, 0;
        1 while sysread $tcp, $_, 99;
    }' "$a3:$(sed -n 's/^tcp //p' ports)") || fail "invalid input"
works unharmed

kill -9 $mosd3
# The link process passes connections to mosd until its last thread has exited.
has_exited() { ! grep -qsv ') Z ' /proc/$1/task/*/stat; }
until_ok has_exited $mosd3
mosrun -3 true 2>&1 | grep -q "is mosd running" || fail "no reason for the failure"
mos at 3 mosd --no-balance 7>&- || fail "restart"
works restarted

kill -9 $link3
wait $job && fail "the job has survived its link"
grep -q "Lost communication with $a3" errors || fail "$(cat errors)"
until_ok mosrun -3 true
kill "$(cat "$(etc 3)/var/mosd.pid")"
