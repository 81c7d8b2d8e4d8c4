//! Forked workers share their parent's data on a remote node.

use std::os::unix::process::CommandExt;

use mos::sys::spawn::fresh;

use crate::support::fixtures::families::inherited::{prelude, script};
use crate::support::fixtures::old_kernel;
use crate::support::scripts::{as_root, run_by};
use crate::support::{Scratch, require};

#[test]
fn a_pool_that_migrates_at_once_needs_one_copy() {
    script(&[], "pool_shares 4 192 380");
}

#[test]
fn small_workers_share_on_a_real_network() {
    script(&[("MOS_SLOW_LINK", "1")], "pool_shares 8 16 120");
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

#[test]
fn the_death_of_a_forked_host_is_logged() {
    script(&[], "passes killed_host");
}

#[test]
fn users_with_equal_data_get_separate_copies() {
    let text = r#"needs setpriv setarch; chmod 711 $MOSIX_ROOT/..
        for user in 4711 4712; do
            as="setpriv --reuid $user --regid $user --clear-groups setarch -R" passes hold &
            holders="$holders $!"; until_ok test -e held-$user
        done
        passes two_servers; touch done
        for pid in $holders; do wait $pid || fail "a user's worker"; done"#;
    as_root(2, &(prelude() + text));
}

#[test]
fn sharing_works_with_an_unprivileged_mosd() {
    if require::root() {
        let scratch = Scratch::new("unprivileged");
        let mut command = fresh(scratch.copy_mos());
        command.uid(4711).gid(4711).current_dir("/");
        run_by(
            command,
            &["-n", "2", "--no-balance"],
            &(prelude() + "passes semantics"),
        );
    }
}
