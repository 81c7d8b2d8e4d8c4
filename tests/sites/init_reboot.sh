# The init script sends guests home before a reboot, and only then.
mosrun sleep 1000 & p=$! all=$!
until_ok known $p; move $p 2
mos at 2 "$conf/mosix.init" stop
at_node $p 2 || fail "stopping mosd sent the guest home"
mos at 2 mosd --no-balance
RUNLEVEL=6 mos at 2 "$conf/mosix.init" stop
until_ok at_node $p here
