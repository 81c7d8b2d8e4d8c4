//! Jobs at their limit on processes (`ulimit -u`, `pids.max`).

use crate::support::scripts;

/// `limited N COMMAND...` runs it in a cgroup with that limit, which `limit N` changes.
const CGROUP: &str = r#"
    cd $MOSIX_ROOT
    for parent in /sys/fs/cgroup/pids /sys/fs/cgroup; do [ -e $parent/cgroup.procs ] && break; done
    group=$(mktemp -d $parent/mos-test-XXXXXX) || skip "a writable cgroup"
    is_empty() { ! grep -q . $group/cgroup.procs; }
    trap 'kill -9 $(cat $group/cgroup.procs) 2>/dev/null; until_ok rmdir $group' EXIT
    [ -e $group/pids.max ] || skip "the pids controller"
    limit() { echo $1 >$group/pids.max; }
    limited() { limit $1; shift; sh -c 'echo 0 >$0/cgroup.procs && exec "$@"' $group "$@"; }
"#;

fn in_cgroup(script: &str) {
    scripts::as_root(2, &format!("{CGROUP}{script}"));
}

#[test]
fn a_job_starts_or_the_limit_is_named() {
    in_cgroup(
        r#"
        for options in '' '-L -2' --workers=2; do
            for n in $(seq 10); do
                limited $n mosrun $options echo ran >said 2>&1 & p=$!
                until_ok test ! -e /proc/$p
                grep -q -e '^ran' -e "limit of $n processes (pids.max" said || fail "$n $options: $(cat said)"
                [ $n -gt 2 ] || ! grep -q '^ran' said || fail "the limit has no effect"
                until_ok is_empty
            done
            grep -q '^ran' said || fail "$options: $(cat said)"
        done
        "#,
    );
}

#[test]
fn a_pool_that_may_not_fit_gets_a_warning() {
    in_cgroup(
        r#"
        limited 200 mosrun --workers=100 true 2>&1 | grep 'pids.max.*--workers=68' || fail "a wide pool"
        limited 15 mosrun --workers=4 true 2>&1 | grep 'pids.max.*4 workers may need' || fail "a small pool"
        ! limited 200 mosrun --workers=4 true 2>&1 | grep . || fail "a pool that fits"
        "#,
    );
}

#[test]
fn a_job_outlasts_a_shortage_of_processes() {
    in_cgroup(
        r#"
        mkfifo in; exec 3<>in
        limited 100 mosrun -L -2 sh -c 'echo $$ >pid; exec cat' <in >out 2>said 3>&- & job=$!
        echoes() { echo $1 >&3; until_ok grep -x $1 out; }
        echoes started; p=$(cat pid)
        limit 1
        mosmigrate $p home
        until_ok grep 'limit of 1 processes (pids.max.*migrations may fail or wait' said
        echoes stayed
        kill -9 $(pgrep -x mos-warden | grep -Fxf $group/cgroup.procs | tail -n 1)
        until_ok grep 'limit of 1 processes (pids.max.*until mos-warden can be restarted' said
        limit 100
        until_ok mosmigrate --wait $p home
        echoes returned
        exec 3>&-; wait $job || fail "status $?"
        [ $(grep -c mos-warden said) = 1 ] || fail "$(cat said)"
        "#,
    );
}
