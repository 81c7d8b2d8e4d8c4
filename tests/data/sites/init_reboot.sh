# The init script sends guests home before a reboot, and only then.
mosrun sleep 1000 & p=$! all=$!
until_ok known $p; move $p 2
mosrun sleep 1000 & stopped=$! all="$all $!"
until_ok known $stopped; move $stopped 2
mos at 2 "$conf/mosix.init" stop
at_node $p 2 || fail "stopping mosd sent the guest home"
mos at 2 mosd --no-balance
kill -STOP $stopped
until_ok sh -c "mos at 2 mosps -V | grep 'it is stopped'"
RUNLEVEL=6 mos at 2 "$conf/mosix.init" stop
until_ok at_node $p here
until_ok at_node $stopped here
until_ok grep '^State:.T' /proc/$stopped/status
kill -CONT $stopped
until_ok grep '^State:.S' /proc/$stopped/status
