//! Signal handlers that interrupt the vDSO and migrate, where the remote node has another kernel.

use crate::support::{compile, scripts};

fn run(case: &str) {
    let program = compile::gcc("image/vdso_frames.c", &["-ldl"]);
    scripts::playground(2, &format!("mosrun {program:?} {case} || fail status $?"));
}

#[test]
fn a_remote_frame_is_valid_at_home() {
    run("return");
}

#[test]
fn a_frame_from_home_is_valid_remotely() {
    run("leave");
}

#[test]
fn a_guest_can_step_through_a_replaced_function() {
    run("step");
}
