# Suspends jobs with the freezer of each mounted cgroup version. Runs as root in a playground.
guest_of() { mos at 2 mosps -V | awk -v home="$1" '$4 == home { print $1 }'; }
in_state() { ps -o state= -p "$2" | grep -q "[$1]"; }
# A futex wait is local, so the guest enters a ptrace stop just as if it were computing.
job='$| = 1; print "ready\n"; $word = pack "i", 0; syscall 202, $word, 128, 0, 0 while 1'
start() { # cgroup
    rm -f "$MOSIX_ROOT/ready"
    ([ -z "$1" ] || echo 0 >"$1/cgroup.procs"; exec mosrun -L -2 perl -e "$job") >"$MOSIX_ROOT/ready" &
    pid=$!
    until_ok test -s "$MOSIX_ROOT/ready"
    guest=$(guest_of $pid)
    until_ok grep -q '^202 ' "/proc/$guest/syscall"
}
freeze_and_thaw() {
    echo $frozen >"$group/$file"
    until_ok in_state t $guest
    until_ok in_state RS $bystander
    echo $thawed >"$group/$file"
    until_ok in_state RS $guest
    move $pid home
    kill $pid
}
remove() {
    echo $thawed >"$group/$file"
    kill $pid 2>/dev/null
    until_ok rmdir "$group/step"
    rmdir "$group"
}
try() { # mount controller file frozen thawed
    [ -w "$1" ] || return
    group=$1$(sed -n "s/^[0-9]*:$2://p" /proc/self/cgroup)/mos-test-$$ file=$3 frozen=$4 thawed=$5
    mkdir "$group" "$group/step" || fail "cannot create $group"
    trap remove EXIT
    # The warden is frozen with the job.
    start "$group/step"
    freeze_and_thaw
    # Only the process is frozen.
    start ''
    echo $pid >"$group/step/cgroup.procs"
    freeze_and_thaw
    trap - EXIT
    remove
    tried=yes
}
start ''
all=$pid bystander=$guest
try "$(findmnt -nfo TARGET -t cgroup2)" '' cgroup.freeze 1 0
try "$(findmnt -nfo TARGET -t cgroup -O freezer)" freezer freezer.state FROZEN THAWED
[ -n "$tried" ] || skip "a writable cgroup freezer"
