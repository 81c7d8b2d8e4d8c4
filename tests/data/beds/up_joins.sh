# Shared by the scenarios for clusters that machines join.
. "${scenario%/*}/up_jobs.sh"
cp "${scenario%/*}/lasting_job.py" /run/bed
lasting="/usr/bin/python3 /run/bed/lasting_job.py"
# Machine 1 shares /tmp with other tests.
me mkdir tmp
export MOS_SSH=false TMPDIR=$PWD/tmp
[ "$users" = tester ] || become="--reuid tester --regid tester --clear-groups"

fail() { echo "FAILED: $*"; tail -n 30 "$D/out" ./*.log || true; me mosps -w || true; exit 1; }
# await CMD...: like waitfor, for conditions that may take minutes.
await() {
    deadline=$(($(date +%s) + ${PATIENCE:-240}))
    until "$@" >/dev/null 2>&1; do
        [ "$(date +%s)" -lt $deadline ] || fail "waited in vain for: $*"
        sleep 0.3
    done
}

# start NAME MACHINE CMD...: runs a command as tester in the background, in a process group of its
# own. tell NAME SIGNAL signals that group. ended NAME [STATUS] waits, and prepares says and lacks.
start() {
    name=$1 machine=$2
    shift 2
    rm -f "$name.status" "$name.pid"
    echo "$machine" >"$name.machine"
    : >"$name.log"
    (
        status=0
        exec 7>&-
        on "$machine" setpriv --inh-caps=-all --ambient-caps=-all ${become-} \
            env --default-signal HOME=/run/home/tester USER=tester LOGNAME=tester \
            setsid -w sh -c 'cd; echo $$ >$0.pid; exec "$@"' "$name" "$@" >"$name.log" 2>&1 || status=$?
        echo $status >"$name.status"
    ) &
}
tell() { on "$(cat "$1.machine")" sh -c "kill -$2 -$(cat "$1.pid")"; }
logs() { await grep -e "$2" "$1.log"; }
ended() {
    await test -s "$1.status"
    cp "$1.log" "$D/out"
    [ "$(cat "$1.status")" = "${2:-$(cat "$1.status")}" ] || fail "$1: status $(cat "$1.status")"
}

# places NAME: for each of a job's workers, its node's number, "here" or "frozen".
places() {
    me env MOSIX_ROOT="$(cat "$1.root")" mosps -p "$(paste -sd , "$1.pids")" |
        awk 'NR > 1 { print $5 == "P" ? "frozen" : $3 }' | sort | xargs
}
are_at() { [ "$(places "$1")" = "$2" ]; }
is_remote() { [ -s "$1.pids" ] && places "$1" | grep -Ex '[2-9]( [2-9])*'; }
shows() { me mos up | grep "$1"; }
has_more_lines() { [ "$(wc -l <"$1.lines")" -gt "$2" ]; }
progresses() { await test -s "$1.lines"; await has_more_lines "$1" $(($(wc -l <"$1.lines") + 2)); }
# A number stays free for five seconds.
await_reuse() { sleep 5; }
finish() {
    touch "$1.end"
    ended "$1" 0
    says "each task ran once"
    lacks "got signal"
}
nothing_is_left() {
    for machine; do await has_no_process "$machine"; done
    ! find /run/home -name 'join*' -o -name 'mos-for-*' -o -name 'mos-up-*' | grep . || fail "files are left"
}
