//! Guests that send and receive on their host's connections by themselves.

#[path = "support/scripts.rs"]
#[allow(dead_code, reason = "each test uses a part of the support")]
mod scripts;

use std::path::Path;

use scripts::with_all;

const PRELUDE: &str = concat!(
    "cd $MOSIX_ROOT; trap 'rm -f $MOS_LOG_FILE' EXIT; source=",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/mail/busy.c
gcc -O1 -w -o busy $source && gcc -O1 -w -static -o busy-static $source || fail gcc
had_lanes() { grep -q 'has sent [1-9]' $MOS_LOG_FILE && grep -q 'and received [1-9]' $MOS_LOG_FILE; }
# Whether they get any depends on how fast the machine is just now.
with_lanes() { : >$MOS_LOG_FILE; until had_lanes; do "$@" || fail "$*"; done; }
"#
);

/// A script on three nodes, whose hosts say what lanes have carried.
fn run(name: &str, more: &[(&str, &str)], script: &str) {
    let log = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("lanes-{name}"));
    let mut variables = vec![
        ("MOS_LOG", "warn,mos::guest::traffic=trace"),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    variables.extend(more);
    let options = ["-n", "3", "--no-balance"];
    with_all(&variables, &options, &format!("{PRELUDE}{script}"));
}

#[test]
fn programs_notice_nothing_of_them() {
    let script = r#"
        for kind in pipe unix tcp; do ./busy $kind 2 3000 || fail "natively: $kind"; done
        for kind in mail pipe unix tcp; do
            with_lanes mosrun -L -2 ./busy $kind 1
            with_lanes mosrun -L -2 ./busy-static $kind 2 3000
        done
        "#;
    run("plain", &[], script);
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
    run("spin", &[], script);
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
    run("moved", &[("MOS_LIVE_FROM", "0")], script);
}
