//! The harness separates a test from the rest of the machine.

use std::fs;
use std::time::Duration;

use crate::support::isolation::{self, FixedLoad, isolate, isolated};
use crate::support::{process, require, scripts};

#[test]
fn a_script_has_its_own_namespaces_and_load() {
    if !isolation::is_available() {
        return require::report("isolation");
    }
    let mut script = "grep -x 'procs_running 100000' /proc/stat || fail load
        [ $UID = 0 ] || grep '^CapPrm:.0*$' /proc/$$/status || fail capabilities\n"
        .to_owned();
    for kind in ["pid", "net", "ipc", "mnt"] {
        let link = format!("/proc/self/ns/{kind}");
        let ours = fs::read_link(&link).unwrap();
        script += &format!("[ \"$(readlink {link})\" != {ours:?} ] || fail {kind}\n");
    }
    scripts::with(FixedLoad::overloaded().variable(), &["-n", "1"], &script);
}

#[test]
fn an_isolated_test_sees_no_other_process() {
    isolate!();
    if !isolation::is_rerun() {
        return require::report("isolation");
    }
    let own = std::process::id() as i32;
    assert_eq!(mos::sys::procfs::processes().unwrap(), [1, own]);
}

#[test]
fn the_exit_status_is_that_of_the_command() {
    let mut command = isolated("sh");
    command.args(["-c", "(exit 3 &) | cat; exit 7"]);
    let out = process::run(command, Duration::from_secs(60));
    assert_eq!(out.status.code(), Some(7));
}
