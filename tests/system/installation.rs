//! The packages, and the service under systemd. Nothing is installed on this machine.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::kernels::kernels;
use crate::support::{MOS, Scratch, process, require, source, up};

/// A directory with a stripped copy of mos.
fn scratch(name: &str) -> Scratch {
    let scratch = Scratch::new(name);
    let mut strip = fresh("strip");
    strip.args([MOS, "-o"]).arg(scratch.path().join("mos"));
    assert!(strip.status().unwrap().success());
    scratch
}

fn assert_passes(bed: Command) {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let out = process::run_in(project, bed, Duration::from_secs(900));
    let said = String::from_utf8_lossy(&out.stdout) + String::from_utf8_lossy(&out.stderr);
    assert!(said.lines().any(|line| line.trim() == "passed"), "{said}");
}

#[test]
fn packages_are_installed_upgraded_and_removed() {
    if !require::root() || !require::tools(&["dpkg", "lintian", "rpmbuild", "ip", "ss"]) {
        return;
    }
    let scratch = scratch("packages");
    let mut bed = fresh("unshare");
    bed.args(["-mnpf", "--kill-child", "--mount-proc", "sh"]);
    bed.arg(source("beds/packages.sh")).arg(scratch.path());
    assert_passes(bed);
}

#[test]
fn the_wheel_works_without_rust() {
    let python = fresh("/usr/bin/python3")
        .args(["-c", "import ensurepip"])
        .output();
    let has_venv = python.is_ok_and(|it| it.status.success());
    if require::tools(&["musl-gcc"]) && require::that(has_venv, "python3-venv") {
        up::expect("wheel", &["installed", "the example runs"]);
    }
}

#[test]
fn systemd_sends_guests_home_for_a_reboot_but_not_for_a_restart() {
    if !require::tools(&["qemu-system-x86_64", "busybox", "cpio", "systemctl"]) {
        return;
    }
    let [Some(kernel), ..] = kernels() else {
        require::skip("Linux 6.1 (.ci/fetch-kernels)");
        return;
    };
    let scratch = scratch("systemd");
    let mut bed = fresh("sh");
    bed.arg(source("beds/systemd.sh"))
        .arg(scratch.path())
        .arg(kernel);
    assert_passes(bed);
}

#[test]
fn a_batch_job_gets_what_a_login_gets() {
    if require::tools(&["systemctl", "dbus-daemon", "runuser", "setpriv"])
        && let Some(mut vm) = crate::encryption::vm(0)
    {
        vm.arg("sh").arg(source("beds/batch_login.sh")).arg(MOS);
        assert_passes(vm);
    }
}

#[test]
fn a_personal_node_outlives_its_login() {
    let polkit = std::path::Path::new("/lib/systemd/system/polkit.service");
    if require::tools(&["systemctl", "dbus-daemon", "runuser"])
        && require::that(polkit.exists(), "polkitd")
        && let Some(mut vm) = crate::encryption::vm(0)
    {
        vm.arg("sh").arg(source("beds/up_logind.sh")).arg(MOS);
        assert_passes(vm);
    }
}
