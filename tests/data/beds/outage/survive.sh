# Jobs under --survive lose their servers at random moments, and check their own effects.
# The caller sets $kinds, and may set $losses per job. With $implied, jobs have --workers alone.
# Their protection then depends on the speed of the machine, so they may also fail with a message.
# Machine 4 lacks dirty tracking, and all else that Linux 5.14 lacks.
state=$(echo "$MOS_SEED" | cksum | cut -d ' ' -f 1)
# Sets $pick to a number from 1 to $1.
draw() { state=$(((state * 1103515245 + 12345) % 2147483648)); pick=$((state / 65536 % $1 + 1)); }
start_mosd() { on "$1" $([ "$1" != 4 ] || echo env MASK_TRACKING=1 ./mask) mosd -f --no-balance >>"mosd-$1" 2>&1 & }
reboot() { crash "$1"; boot "$1"; waitfor mosrun "-$1" true; }
processes() { mosps -n | awk -v node="$1" '$1 + 0 && (node == "" || $0 ~ " " node " +here ") { print $1 }'; }
is_vacated() { [ -z "$(processes $node)" ]; }
has_progressed() { [ "$(stat -c %s effects)" -gt "$size" ] || [ -s job.err ]; }
# The process of a short command may be gone before it is remote.
send_away() {
    for pid in $(processes "" | sort -rn); do mosmigrate --wait $pid $node || :; done
    ! is_vacated || [ -s job.err ]
}
hosts() { pgrep -d "$1" --ns "$(cat init-$node)" --nslist pid -f '^mos-host' || :; }
# Kills the matching processes of all machines soon after a loss.
interrupt_recovery() {
    kill -9 $(hosts ' ') || :
    draw 200; sleep "$(printf 0.%03d $pick)"
    pkill -9 -f "$1" || :
}

lose_server() {
    draw 3; node=$((pick + 1))
    waitfor send_away
    draw 999; sleep "$(printf 0.%03d $pick)"
    # Its points become too slow for each line, so that a recovery must truncate the log.
    [ $kind != simulation ] || { size=$(($(stat -c %s effects) + 4)); waitfor has_progressed; }
    draw 12; fault=$pick
    echo "$kind: fault $fault on machine $node with $(processes $node | wc -l) processes" | tee -a log >&2
    draw 8
    if [ $pick -le 3 ]; then
        # The loss interrupts a migration, home or onward.
        for pid in $(processes $node); do mosmigrate $pid $pick >/dev/null 2>&1 || :; done
        draw 300; sleep "$(printf 0.%03d $pick)"
    fi
    case $fault in
    1) isolate $node; waitfor is_vacated; rejoin $node; waitfor mosrun -$node true ;;
    2) reboot $node ;;
    3 | 4 | 5) kill -9 $(pgrep -P "$(hosts ,)") || : ;;
    6 | 7) interrupt_recovery '^mos-mover' ;;
    8 | 9) interrupt_recovery '^mos-host' ;;
    *) kill -9 $(hosts ' ') || : ;;
    esac 2>/dev/null
    size=$(stat -c %s effects)
    waitfor has_progressed
}

programs=${scenario%/*}/../../recovery
gcc -pthread -o threads "$programs/effects.c"
reboot 4
for round in $(seq "${MOS_ROUNDS:-1}"); do for kind in $kinds; do
    rm -f effects counter stop
    case $kind in threads) set -- ./threads ;; *) set -- /usr/bin/python3 "$programs/jobs.py" $kind ;; esac
    # Each command of the build starts remotely.
    [ $kind != make ] || set -- -L -2 -F "$@"
    FREEZE_DIR=$D mosrun $([ "${implied:-}" ] || echo --survive) --workers=2 "$@" >job.out 2>job.err </dev/null &
    echo $! >job.pid
    waitfor test -s effects
    for loss in $(seq "${losses:-4}"); do lose_server; done
    touch stop
    if [ "${implied:-}" ] && grep "was lost on" job.err >&2; then
        finish job
        [ $status != 0 ] || [ "$(cat job.out)" = ok ] || fail "$kind has hidden a loss"
        [ -z "$(sort effects | uniq -d)" ] || fail "$kind has repeated an effect"
        kill -9 $(processes "") 2>/dev/null || :
        continue
    fi
    [ ! -s job.err ] || fail "$kind printed errors"
    finish job
    [ "$status $(cat job.out job.err)" = "0 ok" ] || fail "$kind: status $status"
done; done
grep -q "has no connection to .* and continues" mosd-1 || fail "nothing was recovered"
echo "all jobs are correct"
