//! Protected processes that wait with epoll.

use super::PRELUDE;
use crate::support::scripts::with_all;
use crate::support::{Scratch, source};

/// `start MODE OPTION...` runs `event_loop.c` up to its first wait, and `run_loop` through those waits.
const STEPS: &str = r#"
gcc -pthread -o loop $data/event_loop.c || fail gcc
start() {
    rm -f begin add end fifo; mkfifo fifo; : >log; mode=$1; shift
    mosrun --survive -l "$@" ./loop $mode >log & p=$!
    until_ok has_lines 1
}
run_loop() { : >$MOS_LOG_FILE; touch begin; until_ok has_lines 2; }
"#;

fn script(text: &str) {
    let scratch = Scratch::new("event-loops");
    let log = scratch.path().join("log");
    let variables = [
        ("MOS_FAULT", "recovery.omissible"),
        ("MOS_LOG", "mos::recovery=debug"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let script = format!("data={:?}{PRELUDE}{STEPS}{text}", source("recovery"));
    with_all(&variables, &["-n", "3", "--no-balance"], &script);
}

#[test]
fn level_triggered_waits_need_no_points() {
    script(
        r#"
        for origin in -2 -h; do
            start level $origin; [ $origin = -2 ] || move $p 2
            until_ok is_protected $p; run_loop
            points=$(grep -ac 'point of .*Ok' $MOS_LOG_FILE)
            [ $points -lt 30 ] || fail "$origin: $points points"
            node_dies; until_ok at_node $p 3; touch end; wait $p || fail "status $?"
            [ $(tail -n1 log) = 300 ] || fail "$(cat log)"
        done
        "#,
    );
}

/// The host is lost after home has consumed the event, and before the program's next effect.
#[test]
fn a_consumed_event_survives_a_recovery() {
    script(
        r#"
        waits() { grep -h '^232 ' /proc/$p/task/*/syscall; }
        is_consumed() { grep 'events: *40000000 ' /proc/$p/fdinfo/$(head -n1 log); }
        for mode in early own thread child inherited sent; do
            start $mode -h; move $p 2; until_ok is_protected $p; run_loop
            until_ok waits; touch add; until_ok has_lines 3; until_ok waits
            echo >fifo; until_ok is_consumed
            is_protected $p || fail "$mode: $(mosps -w)"
            node_dies; until_ok at_node $p 3; touch end
            until_ok has_lines 4; wait $p || fail "$mode: status $?"
            [ "$(echo $(tail -n3 log))" = "300 added 7" ] || fail "$mode: $(cat log)"
        done
        "#,
    );
}
