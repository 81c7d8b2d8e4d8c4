//! Installed software is served from the job's manifest, and is never stale.

use std::process::Command;

use mos::sys::spawn::fresh;

use crate::support::fixtures::coherence;
use crate::support::{MOS, Scratch, require, scripts};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/files/software.py");

/// Compares a scenario of `software.py` with its native run.
fn compare(scenario: &str) {
    compare_in(fresh(MOS), scenario, "");
}

/// In a playground that `command` starts. `between` runs between the two runs.
fn compare_in(mut command: Command, scenario: &str, between: &str) {
    let scratch = Scratch::new("software");
    let script = format!(
        r#"
        cd $MOSIX_ROOT; mkdir native remote; : >>$MOS_LOG_FILE
        case $(stat -fc %T .) in nfs|fuse*|v9fs) skip "a local temporary directory";; esac
        (cd native; python3 '{PROGRAM}' {scenario} 0) >expected || fail natively
        {between}
        (cd remote; mosrun python3 '{PROGRAM}' {scenario} 2) >actual || fail remotely
        diff expected actual || fail "different results"
        "#
    );
    command
        .env("MOS_LOG", "info,mos::guest::fs::cache::software=trace")
        .env("MOS_LOG_FILE", scratch.path().join("log"));
    scripts::run_by(command, &["-n", "2", "--no-balance"], &script);
}

#[test]
fn random_changes_are_seen_as_natively() {
    coherence::compare_software_with_native(40, "2 2");
}

#[test]
fn a_package_looks_as_it_does_at_home() {
    compare("package");
}

#[test]
fn sources_that_python_checks_by_their_hash_arrive_in_bulk() {
    compare("imported");
}

#[test]
fn a_package_arrives_in_bulk_where_access_times_do_not_show_its_use() {
    compare_without_access_times("imported");
}

#[test]
fn unopened_files_of_a_project_stay_at_home() {
    compare("unopened");
}

#[test]
fn unopened_files_stay_at_home_without_access_times() {
    compare_without_access_times("unopened");
}

#[test]
fn the_selection_follows_imports_and_not_access_times() {
    compare("selected");
}

#[test]
fn the_metadata_of_all_distributions_arrives_in_bulk() {
    compare("metadata");
}

#[test]
fn home_keeps_no_copy_of_installed_files() {
    compare("uncopied");
}

#[test]
fn a_wrong_prediction_of_an_open_sends_no_contents() {
    compare("skipped");
}

fn compare_without_access_times(scenario: &str) {
    if !require::mount_namespace() {
        return;
    }
    for mount in [
        "mount --bind native remote && mount -o remount,bind,noatime remote",
        "mount -t tmpfs none top && mkdir top/{u,w} &&
         mount -t overlay -o lowerdir=native,upperdir=top/u,workdir=top/w none remote",
    ] {
        let mut command = fresh("unshare");
        command.args(["-m", MOS]);
        let between = format!(
            "find native -type f -exec touch -a -d 2020-01-01 {{}} +; mkdir top
            {mount} || skip mounts; trap 'umount -l remote top 2>/dev/null' EXIT"
        );
        compare_in(command, scenario, &between);
    }
}

#[test]
fn an_open_file_and_a_loaded_library_outlast_their_replacement() {
    compare("replaced");
}

#[test]
fn stores_through_a_mapping_are_seen() {
    compare("mapped");
}

#[test]
fn a_close_releases_a_record_lock() {
    compare("locked");
}

#[test]
fn a_process_outlives_the_service() {
    compare("killed");
}

#[test]
fn permissions_follow_the_credentials() {
    if require::root() {
        compare("credentials");
    }
}
