//! Ordinary programs on another node.

use crate::support::fixtures::compare::compare_all;

#[test]
fn programs_behave_remotely_as_they_do_natively() {
    compare_all(&["-n", "2", "--no-balance", "--", "mosrun", "-L", "-2"]);
}
