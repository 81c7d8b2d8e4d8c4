//! Sleeping processes cause no periodic work, and changes to them are still noticed.

use crate::support::scripts;

/// `quiet PID...` holds if none of their threads is scheduled for three seconds. `is_idle` allows
/// the warden one check per second.
const QUIET: &str = r#"
    cd "$MOS_PLAYGROUND"; mkfifo gate
    switches() { for p; do grep -h ctxt /proc/$p/task/*/status; done; }
    quiet() { before=$(switches "$@"); sleep 3; [ -n "$before" ] && [ "$before" = "$(switches "$@")" ]; }
    below() { for c in $(pgrep -P $1); do echo $c; below $c; done; }
    named() { for p in $(below $PPID); do grep -qs ^$1 /proc/$p/comm && echo $p; done; }
    wakeups() { switches "$@" | awk '/^voluntary/ { n += $2 } END { print n }'; }
    is_idle() {
        wardens=$(named mos-warden) hosts=$(named mos-host); count=$(wakeups $wardens)
        quiet ${hosts:-$wardens} && [ $(wakeups $wardens) -le $((count + 3)) ]
    }
    guest() { for p in $(below $PPID); do [ $p != $pid ] && grep -qsx $1 /proc/$p/comm && echo $p; done; }
    in_state() { grep -q "^State:.$2" /proc/$1/status; }
"#;

fn run(script: &str) {
    scripts::balanced(&["-n", "2"], &format!("{QUIET}{script}"));
}

#[test]
fn a_guest_that_is_stopped_in_its_sleep_does_not_compute() {
    run(r#"
        # It takes 13 s to become idle, and each check of that takes 3 s more.
        mosrun -L -2 perl -e 'sleep 40; 1 while 1' & pid=$!; all=$pid
        until_ok at_node $pid 2
        until_ok is_idle
        kill -STOP $pid
        is_overdue() { [ $(ps -o etimes= -p $pid) -gt 43 ]; }
        until_ok is_overdue
        until_ok quiet $(guest perl)
        kill -CONT $pid
        until_ok in_state $(guest perl) R
    "#);
}

#[test]
fn a_listing_shows_the_stop_of_an_idle_process_at_once() {
    run(r#"
        mosrun -2 cat <>gate >out & pid=$!; all=$pid
        until_ok at_node $pid 2
        until_ok is_idle
        kill -STOP $pid; until_ok in_state $pid T
        mosps --json | grep -q 'it is stopped' || fail "not listed as stopped"
        kill -CONT $pid; echo again >gate
        until_ok grep again out
        until_ok is_idle
        mos at 2 mosctl expel
        at_node $pid here || fail "not evicted"
    "#);
}

#[test]
fn the_new_children_of_an_idle_job_are_balanced() {
    run(r#"
        mosrun perl -e '<STDIN>; for (1..shift) { fork or do { 1 while 1 } } <STDIN>' $(($(nproc) + 2)) <>gate &
        pid=$!; all=$pid
        until_ok known $pid
        until_ok is_idle
        echo >gate
        # A listing on the home node would make the warden look for children.
        until_ok grep -q 'was admitted' node-2/etc/mosix/var/mosd.log
        all="$all $(pgrep -P $pid)"
    "#);
}
