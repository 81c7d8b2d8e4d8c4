//! Ordinary programs on another node.

use crate::support::fixtures::compare::{REMOTELY, compare};
use crate::support::source;

#[test]
fn programs_behave_remotely_as_they_do_natively() {
    let scripts =
        ["compiler", "database", "shell"].map(|name| source(&format!("programs/{name}.sh")));
    compare(&scripts, REMOTELY);
}
