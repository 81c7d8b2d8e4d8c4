//! Ordinary programs under random migration.

use crate::support::fixtures::compare::compare_all;
use crate::support::random;

#[test]
fn programs_do_the_same_while_they_are_moved_about() {
    let seed = random::seed().to_string();
    compare_all(&["--shake", "50", "--seed", &seed, "--", "mosrun"]);
}
