//! In-guest socket I/O for every kind of stream, and under random migration.

use crate::support::fixtures::lanes::run;
use crate::support::process::alone;

#[test]
fn programs_notice_nothing_of_them() {
    let script = r#"
        for kind in pipe unix tcp; do ./busy $kind 2 3000 || fail "natively: $kind"; done
        for kind in mail pipe unix tcp; do
            with_lanes mosrun -L -2 ./busy $kind 1
            with_lanes mosrun -L -2 ./busy-static $kind 2 3000
        done
        "#;
    alone(|| run("plain", &[], script));
}

#[test]
fn nor_do_those_that_spin_and_have_threads() {
    let script = r#"
        for how in poll epoll; do
            ./busy tcp 1 3000 $how || fail "natively: $how"
            with_lanes mosrun -L -2 ./busy tcp 1 0 $how
            with_lanes mosrun -L -2 ./busy-static unix 1 3000 $how
        done
        "#;
    alone(|| run("spin", &[], script));
}

/// What the log has is sent again, or put home.
#[test]
fn nothing_is_lost_while_both_move_and_stop() {
    let script = r#"
        moved() {
            mosrun -L -2 ./busy "$@" & job=$!
            while kill -0 $job; do
                for p in $job $(pgrep -P $job); do
                    case $((RANDOM % 4)) in
                    0) kill -STOP $p; kill -CONT $p;;
                    *) mosmigrate --wait $p $((2 + RANDOM % 2));;
                    esac
                    sleep 0.0$((RANDOM % 10))
                done
            done >/dev/null 2>&1
            wait $job
        }
        for kind in mail pipe tcp; do with_lanes moved $kind 3; done
        with_lanes moved tcp 1 0 epoll
        "#;
    alone(|| run("moved", &[("MOS_LIVE_FROM", "0")], script));
}
