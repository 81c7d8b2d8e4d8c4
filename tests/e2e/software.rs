//! Installed software is served from the job's manifest, and is never stale.

use mos::sys::spawn::fresh;

use crate::support::fixtures::coherence;
use crate::support::{MOS, Scratch, require, scripts};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/files/software.py");

/// Compares a scenario of `software.py` with its native run.
fn compare(scenario: &str) {
    let scratch = Scratch::new("software");
    let script = format!(
        r#"
        cd $MOSIX_ROOT; mkdir native remote
        case $(stat -fc %T .) in nfs|fuse*|v9fs) skip "a local temporary directory";; esac
        (cd native; python3 '{PROGRAM}' {scenario} 0) >expected || fail natively
        (cd remote; mosrun python3 '{PROGRAM}' {scenario} 2) >actual || fail remotely
        diff expected actual || fail "different results"
        "#
    );
    let mut command = fresh(MOS);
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
