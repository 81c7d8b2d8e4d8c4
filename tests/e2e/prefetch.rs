//! Fetching files for a remote process has no side effects.

use crate::support::{compile, scripts};

fn run(script: &str) {
    let program = compile::gcc("files/prefetch.c", &[]);
    let setup = "cd $MOSIX_ROOT; echo text >a; echo text >b";
    let script = format!(
        "{setup}; cp '{}' p; {script} || fail status $?",
        program.display()
    );
    scripts::playground(2, &script);
}

#[test]
fn a_lock_on_a_file_that_earlier_runs_read_is_kept() {
    run("mosrun -L -2 sh -ec 'for how in read read read lock; do ./p $how $PWD/a $PWD/b; done'");
}

#[test]
fn a_lock_on_the_executable_is_kept_across_exec() {
    run("cp p q; mosrun -L -2 ./p exec $PWD/q");
}

#[test]
fn a_fifo_that_replaces_a_file_keeps_its_data_and_can_be_interrupted() {
    run("mosrun -L -2 ./p fifo $PWD/a $PWD/b");
}
