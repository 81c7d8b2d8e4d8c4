//! `mrc` against a real sshd.

use crate::support::fixtures::mrc::run;

#[test]
fn jobs_run_on_the_target_and_see_consistent_exports() {
    run("basics", &[]);
}
