# Shared by the scenarios for mos up, which run in the bed sshd.sh.
cd /
user=tester
me() { as "$user" "$@"; }
fail() { echo "FAILED: $*"; cat "$D/out"; exit 1; }

# exits STATUS CMD...: runs a command as $user. says and lacks examine its output.
exits() {
    wanted=$1 status=0
    shift
    me "$@" >"$D/out" 2>&1 || status=$?
    [ $status = "$wanted" ] || fail "$*: status $status"
}
says() { grep -q -e "$1" "$D/out" || fail "missing: $1"; }
lacks() { ! grep -q -e "$1" "$D/out" || fail "unexpected: $1"; }

# etc N: the configuration directory of machine N's personal node.
etc() { echo "$D/home-$1/$user/.local/state/mos/$(on "$1" hostname)/etc/mosix"; }
nodes_are() {
    [ "$(me mossetpe -r | sed 's/.*\.//' | sort | xargs)" = "$*" ] || fail "nodes are not $*"
}

kill_mosd() {
    on "$1" kill -KILL "$(cat "$(etc "$1")/var/mosd.pid")"
    waitfor flock -n "$(etc "$1")/var/mosd.pid" true
}

# A job that copies fd 7 to $D/job.
start_job() {
    rm -f "$D/input" "$D/job"
    mkfifo "$D/input"
    me mosrun -L sh -c 'echo $$; while read -r line; do echo "$line"; done' <"$D/input" >"$D/job" &
    job_shell=$!
    exec 7>"$D/input"
    waitfor test -s "$D/job"
    job=$(head -n 1 "$D/job")
}
job_works() { echo "$1" >&7; waitfor grep -qx "$1" "$D/job"; }
migrate_job() {
    exits 0 mosmigrate --wait "$job" "$1"
    exits 0 mosps -p "$job"
    says "^ *$job  *[^ ]*  *$1 "
    job_works "on $1"
}
end_job() { job_works end; exec 7>&-; wait $job_shell; }

# is_clean N...: machines have no process or file of mos.
is_idle() { ! on "$1" pgrep '^mos'; }
is_clean() {
    for machine; do
        waitfor is_idle "$machine"
        dirs="/run/home /tmp /var/tmp /dev/shm"
        [ "$machine" != 1 ] || dirs=/run/home
        on "$machine" find $dirs -name '*mos*' >"$D/out"
        lacks .
    done
}

# second_network N...: gives each machine the address 10.99.0.N on an interface ib0.
second_network() {
    ip link add ib0 address 02:00:00:00:01:01 up type bridge
    for machine; do
        [ "$machine" = 1 ] ||
            ip link add "fast$machine" up master ib0 type veth peer name ib0 netns "$(cat "/run/bed/pid-$machine")"
        on "$machine" sh -ec 'ip addr add 10.99.0.$0/24 dev ib0; ip link set ib0 up' "$machine"
    done
}
