# Shared by the scenarios for mos up with a command.
. "${scenario%/*}/up_common.sh"
cp "${scenario%/*}/pool_job.py" /run/bed
pool="/usr/bin/python3 /run/bed/pool_job.py"
cd /run/home/tester

# place NAME MACHINE NODE: migrates a worker of the pool NAME, whose home is MACHINE.
place() {
    waitfor test -s "$1.pids"
    [ "$users" = tester ] || become="--reuid tester --regid tester --clear-groups"
    on "$2" setpriv --inh-caps=-all ${become-} env MOSIX_ROOT="$(cat "$1.root")" \
        mosmigrate --wait "$(head -n 1 "$1.pids")" "$3" >"$D/out" 2>&1 || fail "migration of $1"
}

# says_only TEXT: compares all output, except for the notices of a slow step.
says_only() { [ "$(grep -v '^[^:]*: waiting for ' "$D/out" | xargs)" = "$1" ] || fail "not only: $1"; }

has_no_process() { ! on "$1" pgrep '^(mos|exe$|python|srun$|ssh$|cat$)' 2>/dev/null; }
has_no_node() { ! on "$1" find /run/home /tmp /var/tmp /dev/shm -name 'mos-up-*' | grep .; }
