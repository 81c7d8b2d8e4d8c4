//! The CPU number of a remote process is in its affinity mask.

use mos::sys::affinity;

use crate::support::{compile, require, scripts};

/// Runs a script on two nodes that have CPUs `$a` and `$b`. `try MASK CASE...` runs cases of the
/// program natively and on node 2.
fn run(script: &str) {
    let [a, b, ..] = affinity::allowed().unwrap()[..] else {
        return require::report("two CPUs");
    };
    let program = compile::gcc("containers/getcpu.c", &["-pthread"]);
    let prelude = r#"
        try() {
            mask=$1; shift
            for case; do
                taskset -c $mask "$program" $case 0 $a $b || fail "$case natively"
                taskset -c $mask mosrun "$program" $case 2 $a $b || fail "$case with mask $mask"
            done
        }
    "#;
    scripts::balanced(
        &["-n", "2", "--no-balance", "--cpus", &format!("{a}/{b}")],
        &format!(
            "a={a} b={b} program='{}'{prelude}{script}",
            program.display()
        ),
    );
}

#[test]
fn cpus_beyond_those_at_home_are_hidden() {
    run(r#"
        try $a rebind threads
        GLIBC_TUNABLES=glibc.pthread.rseq=0 try $a rebind
        mosrun -L -2 sh -c '"$@" && exec "$@"' sh "$program" check 2 $a $b || fail "after exec"
    "#);
}

#[test]
fn numbers_follow_changes_of_affinity() {
    run("try $a,$b rebind threads external");
}

#[test]
fn restartable_sequences_keep_their_guarantees() {
    run("try $a registration signalled preempted");
}

#[test]
fn emulation_can_start_and_end_in_a_handler_that_interrupted_getcpu() {
    run("try $a interrupted");
}
