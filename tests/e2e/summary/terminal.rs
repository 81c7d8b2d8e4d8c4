//! What `mosrun --workers` prints on a terminal.

use crate::support::scripts::playground;

fn check(case: &str, nodes: u32) {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/monitor/terminal.py"
    );
    playground(
        nodes,
        &format!("cd $MOSIX_ROOT; python3 -B {script} {case} || fail {case}"),
    );
}

#[test]
fn only_a_terminal_shows_the_hosts_and_their_use() {
    check("lines", 2);
}

#[test]
fn advice_waits_once_the_program_has_used_the_terminal() {
    check("advice", 2);
}

/// With two nodes, one process would keep half of the CPUs busy, and cause no advice.
#[test]
fn advice_that_has_waited_describes_the_whole_job() {
    check("whole_job", 3);
}
