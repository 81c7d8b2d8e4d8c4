//! All scripts of `tests/data/programs`, on another node and under random migration.

use std::path::PathBuf;

use crate::support::fixtures::compare::{REMOTELY, compare};
use crate::support::{random, source};

fn scripts() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(source("programs")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn all_programs_behave_remotely_as_they_do_natively() {
    compare(&scripts(), REMOTELY);
}

#[test]
fn programs_do_the_same_while_they_are_moved_about() {
    let seed = random::seed().to_string();
    compare(
        &scripts(),
        &["--shake", "50", "--seed", &seed, "--", "mosrun"],
    );
}
