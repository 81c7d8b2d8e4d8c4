//! What `mosrun --workers` prints on a terminal.

use crate::support::scripts::playground;

fn check(case: &str) {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/monitor/terminal.py"
    );
    playground(
        2,
        &format!("cd $MOSIX_ROOT; python3 -B {script} {case} || fail {case}"),
    );
}

#[test]
fn only_a_terminal_shows_the_hosts_and_their_use() {
    check("lines");
}

#[test]
fn advice_waits_once_the_program_has_used_the_terminal() {
    check("advice");
}

#[test]
fn advice_that_has_waited_describes_the_whole_job() {
    check("whole_job");
}
