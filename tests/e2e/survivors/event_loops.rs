//! Protected processes that wait with epoll.

use super::PRELUDE;
use crate::support::scripts::with_all;
use crate::support::{Scratch, source};

/// `start MODE` runs `event_loop.c` up to its first wait and moves it to node 2, and `run_loop` runs it through those waits.
const STEPS: &str = r#"
gcc -pthread -o loop $data/event_loop.c || fail gcc
start() {
    rm -f begin add end fifo; mkfifo fifo; : >log
    mosrun --survive -l -h ./loop $1 >log & p=$!
    until_ok has_lines 1; move $p 2; until_ok is_protected $p
}
is_in_syscall() { grep -h "^$1 " /proc/$p/task/*/syscall; }
waits() { is_in_syscall 232; }
pauses() { is_in_syscall 7; }
count_points() { points=$(grep -ac 'point of .*Ok' $MOS_LOG_FILE); }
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
fn level_triggered_waits_without_a_delay_need_no_points() {
    script(
        r#"
        start level; run_loop; count_points
        [ $points -lt 300 ] || fail "$points points"
        node_dies; until_ok at_node $p 3; touch end; wait $p || fail "status $?"
        [ $(tail -n1 log) = 1000 ] || fail "$(cat log)"
        "#,
    );
}

/// The host is lost after home has consumed the event, and before the program's next effect.
#[test]
fn a_consumed_event_survives_a_recovery() {
    script(
        r#"
        is_consumed() { grep 'events: *40000000 ' /proc/$p/fdinfo/$(head -n1 log); }
        for mode in early own thread child inherited sent; do
            start $mode; run_loop
            until_ok pauses; touch add; until_ok has_lines 3; until_ok pauses
            echo >fifo; until_ok is_consumed
            is_protected $p || fail "$mode: $(mosps -w)"
            node_dies; until_ok at_node $p 3; touch end
            until_ok has_lines 4; wait $p || fail "$mode: status $?"
            [ "$(echo $(tail -n3 log))" = "1000 added 7" ] || fail "$mode: $(cat log)"
        done
        "#,
    );
}

#[test]
fn a_signal_that_the_lost_host_has_not_seen_ends_a_long_wait() {
    script(
        r#"
        is_caught() { grep '^ShdPnd:.0*$' /proc/$p/status; }
        start signal; run_loop; until_ok waits
        kill -STOP $(hosts ' '); kill $p; until_ok is_caught; node_dies
        has_exited() { ! kill -0 $p; }
        until_ok has_exited; wait $p || fail "status $?"
        "#,
    );
}

/// Without its point, a recovery would run the handler of a signal before the wait that it has ended.
#[test]
fn even_the_shortest_delay_needs_a_point() {
    script(
        r#"
        start brief; run_loop; wait $p || fail "status $?"
        count_points; [ $points -ge 200 ] || fail "$points points"
        "#,
    );
}

/// Another writer prevents the truncation that a recovery from an earlier point would need.
#[test]
fn output_gets_its_point_at_the_next_wait() {
    script(
        r#"
        start output; run_loop; until_ok pauses
        echo other >>log; node_dies; until_ok at_node $p 3; touch end; wait $p || fail "status $?"
        [ "$(echo $(tail -n2 log)) $(wc -l <log)" = "2999 other 3003" ] || fail "$(tail log)"
        "#,
    );
}
