//! Forked workers share their parent's data on a remote node.

use crate::support::fixtures::families::inherited::{prelude, script};
use crate::support::fixtures::old_kernel;
use crate::support::scripts::as_root;

#[test]
fn a_pool_that_migrates_at_once_needs_one_copy() {
    script(&[], "pool_shares 4 192 380");
}

#[test]
fn workers_share_again_after_an_onward_migration() {
    script(&[], "passes onward_and_home");
}

#[test]
fn pools_with_different_data_get_separate_copies() {
    script(&[], "passes other_data");
}

#[test]
fn guests_outlive_their_fork_server() {
    script(&[], "passes killed_server");
}

#[test]
fn a_checkpoint_contains_the_shared_data() {
    script(
        &[],
        "passes checkpoint; touch restarted; mosrun -R ckpt.*.1; [ $? = 42 ] || fail restart",
    );
}

#[test]
fn sharing_works_with_post_copy() {
    script(&[("MOS_LATE", "always")], "passes semantics");
}

#[test]
fn sharing_works_without_dirty_tracking() {
    old_kernel::playground(
        &["-n", "2", "--no-balance"],
        &(prelude() + "passes semantics"),
    );
}

#[test]
fn sharing_works_for_an_ordinary_user() {
    let text = "needs setpriv; chmod 711 $MOSIX_ROOT/..
        as='setpriv --reuid 4711 --regid 4711 --clear-groups'; passes semantics";
    as_root(2, &(prelude() + text));
}

#[test]
fn sharing_can_be_disabled() {
    script(&[("MOS_DISABLE", "worker-templates")], "passes unshared");
}

#[test]
fn a_failure_leaves_the_worker_at_home() {
    for point in [
        "inherited.send",
        "inherited.receive",
        "inherited.forked",
        "target.build",
    ] {
        for fault in [point.to_owned(), format!("{point}:die")] {
            script(&[("MOS_FAULT", &fault)], "passes failure");
        }
    }
}

#[test]
fn pages_are_released_with_their_last_user() {
    script(&[], "passes release");
}
