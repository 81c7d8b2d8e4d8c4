//! The rules of the benchmark's runners, without a cluster.

use std::process::Command;

use crate::support::source;

fn check(script: &str) {
    let mut python = Command::new("python3");
    python.arg("-B").arg(source(script));
    let output = python.arg(source("../bench")).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn a_round_with_an_impossible_speed_up_is_repeated() {
    check("bench/rounds.py");
}

#[test]
fn the_published_tables_are_those_of_the_stored_results() {
    let mut python = Command::new("python3");
    python.arg("-B").arg(source("../bench/publish.py"));
    let output = python.arg("check").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn a_release_fails_for_a_worse_figure_and_not_for_noise() {
    check("bench/comparison.py");
}
