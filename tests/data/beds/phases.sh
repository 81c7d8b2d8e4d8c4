# The cable is cut while processes with threads are in each phase of a live move: those whose memory is at home go on there, those whose memory
# is elsewhere, or partly so, are lost and say so.
# Runs in the order of moves: on the way out, until memory is still to follow; and on the way back.
out="source.watch source.round source.meta source.pages source.switch source.push"
back="target.round target.meta target.take"
for node in 1 2; do echo 0s >"$D/node-$node/etc/mosix/outage-timeout"; done
move() { mosmigrate --wait "$(cat "$D/$1.pid")" "$2" >"$D/$1.move" 2>&1; }
# The mover that is to stand still there does.
halted() {
    for mover in $(pgrep -f '^mos-mover'); do
        if tr '\0' '\n' <"/proc/$mover/environ" | grep -qx "MOS_FAULT=mos-mover/$1:stop"; then
            echo "$mover" >"$D/$1.mover"
            grep -q 'State:.T' "/proc/$mover/status"
            return
        fi
    done
    return 1
}

for point in $out $back; do
    late=never live=0
    [ $point != source.push ] || late=always live=1000000000000
    MOS_FAULT=mos-mover/$point:stop MOS_LATE=$late MOS_LIVE_FROM=$live \
        mosrun "$D/counter" "$D/$point" "$D/stop" 12 - 3 2>"$D/$point.err" &
    echo $! >"$D/$point.pid"
done
for point in $out $back; do waitfor test -s "$D/$point"; done
for point in $back; do move $point 2; done
for point in $out; do move $point 2 & done
for point in $back; do move $point home & done
for point in $out $back; do waitfor halted $point; done
on2 ip link set cable down
for point in $out $back; do kill -CONT "$(cat "$D/$point.mover")"; done

for point in $out $back; do
    pid=$(cat "$D/$point.pid")
    size=$(stat -c %s "$D/$point")
    goes_on() { test "$(stat -c %s "$D/$point")" -gt "$size" || ! kill -0 "$pid"; }
    waitfor goes_on
done
touch "$D/stop"
for point in $out $back; do
    wait "$(cat "$D/$point.pid")" && true
    echo "$point $?: $(sed '/is unreachable; waiting/d; / was lost on /d' "$D/$point.err")"
    seq "$(wc -l <"$D/$point")" | cmp - "$D/$point"
done
# Nobody there waits for what does not come.
nobody() { ! on2 pgrep -f "^mos-host"; }
waitfor nobody
