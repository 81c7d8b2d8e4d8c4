//! Unusual syscall arguments give the same results remotely as natively.

use crate::support::{compile, scripts};

#[test]
fn remote_results_match_native_results() {
    let program = compile::gcc("guests/syscall_edges.c", &[]);
    let script = r#"
        for case in msgsnd migrate_pages procmap clocks sigchld fast_timer; do
            "$program" $case >native && mosrun -L -2 "$program" $case >remote || fail "status of $case"
            diff native remote || fail $case
        done
        "#;
    scripts::playground(2, &format!("program='{}'{script}", program.display()));
}
