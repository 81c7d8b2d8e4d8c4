//! The rules of the benchmark's runner, without a cluster.

use std::process::Command;

use crate::support::source;

#[test]
fn a_round_with_an_impossible_speed_up_is_repeated() {
    let mut python = Command::new("python3");
    python.arg("-B").arg(source("bench/rounds.py"));
    let output = python.arg(source("../bench")).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}
