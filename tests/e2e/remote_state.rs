//! Kernel state that mos's own syscalls must not disturb.

use crate::support::{compile, scripts};

#[test]
fn private_files_keep_their_record_locks() {
    let script = r#"
        for when in before after; do
            mosrun -L -2 -X /scratch "$program" $when || fail "$when: status $?"
        done
    "#;
    let program = compile::gcc("private/lock.c", &[]);
    scripts::playground(2, &format!("program='{}'{script}", program.display()));
}

#[test]
fn invalid_ipc_calls_fail_with_einval_during_migration() {
    let program = compile::gcc("files/invalid_ipc.c", &[]);
    scripts::shaken(&format!("mosrun '{}' || fail $?", program.display()));
}
