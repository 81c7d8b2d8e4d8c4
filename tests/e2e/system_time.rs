//! The division of remote CPU time into user and system time.

use crate::support::{compile, scripts};

#[test]
fn system_time_follows_a_process_and_reaches_its_parent() {
    let program = compile::gcc("usage/system.c", &[]);
    scripts::playground(3, &format!("mosrun {program:?} || fail status $?"));
}
