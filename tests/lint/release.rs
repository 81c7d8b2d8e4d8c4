//! The scripts that check and describe a release, without building one.

use std::process::Command;

use crate::sources::top;
use crate::support::{require, source};

fn check(class: &str) {
    let mut python = Command::new("python3");
    python.arg("-B").arg(source("release/checks.py"));
    let output = python.arg(class).arg(top()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

#[test]
fn a_release_needs_a_higher_version() {
    if require::tools(&["git"]) {
        check("Version");
    }
}

#[test]
fn the_notices_have_each_linked_crate() {
    check("Notices");
}

#[test]
fn the_description_has_no_relative_link() {
    check("Description");
}
