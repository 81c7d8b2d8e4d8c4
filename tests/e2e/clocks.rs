//! A guest has home's monotonic clock on a node that was booted at another time.

use crate::support::compile;
use crate::support::scripts::playground;

/// Node 3 gets another monotonic clock. The program compares its own with the real-time clock.
const PRELUDE: &str = r#"
needs flock
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
ahead="unshare --time --fork --monotonic 86400 --boottime 86400"
[ $(id -u) = 0 ] || ahead="$ahead --map-current-user"
$ahead true || skip "time namespaces"
pid_file() { echo $(mos at $1 printenv MOSIX_ROOT)/etc/mosix/var/mosd.pid; }
kill $(cat $(pid_file 3)); until_ok flock -n $(pid_file 3) true
mos at 3 $ahead ${deny:+"$deny" ptrace} mosd -f --no-balance --cpus 2 &
has_reported() { [ $(mos nproc) = 4 ]; }; until_ok has_reported
cat >clock.py <<'END'
import os, time
def offset():
    return max(time.monotonic() - time.time() for _ in range(100))
before = offset()
os.mkdir("ready")
while not os.path.exists("stop"):
    time.sleep(0.02)
assert abs(offset() - before) < 0.1, offset() - before
END
start() { mosrun "$@" $(python) -S clock.py & p=$!; until_ok test -e ready; }
has_its_clock() { until_ok at_node $p 3; touch stop; until_ok test ! -e /proc/$p; wait $p || fail "its clock has changed"; }
"#;

#[test]
fn after_a_slow_migration() {
    let script = r#"
        MOS_LIVE_FROM=1000000000 MOS_FAULT=mos-mover/source.meta:stop start -L -h
        is_stopped() { mover=$(pgrep -r T -f "^mos-mover .*pid:$p,"); }
        # The image is one second old when it arrives.
        mosmigrate $p 3; until_ok is_stopped; sleep 1; kill -CONT $mover
        has_its_clock
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}

#[test]
fn without_time_namespaces() {
    let script = r#"
        start -L -h; move $p 3; has_its_clock
        for option in "" --survive; do
            rm -f stop out; mosrun $option -L -3 $program >out & p=$!; until_ok grep -x 3 out
            for node in home 3 2 3 home 3 2 3; do move $p $node; done
            has_its_clock
        done
        "#;
    let deny = compile::gcc("containers/deny.c", &[]);
    let program = compile::gcc("signals/monotonic.c", &[]);
    playground(
        3,
        &format!("program={program:?} deny={deny:?}{PRELUDE}{script}"),
    );
}

#[test]
fn after_a_recovery() {
    let script = r#"
        start --survive -l -2
        # The recovery point is at least one second old.
        host=$(pgrep -f '^mos-host' -P $(cat $(pid_file 2))); kill -STOP $host; sleep 1; kill -9 $host
        has_its_clock
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}
