//! Encryption, in virtual machines whose kernels have kernel TLS.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mos::sys::spawn::{self, fresh};
use mos::sys::unix::SIGTERM;

use crate::kernels::kernels;
use crate::support::{MOS, compile, process, release, require, source};

/// The tests of `e2e` that run unless `MOS_VM_TESTS` has other arguments for it.
const SHORT: &str = "node::security::required node::security::the_secret node::security::mosconf \
                     mail::other moves::a_second_thread batch_jobs::a_job_inherits";

/// The kernel for `beds/vm.sh`, if that can run here.
pub fn vm_kernel(series: usize) -> Option<std::path::PathBuf> {
    let chosen = std::env::var_os("MOS_VM_KERNEL").map(Into::into);
    let kernel = chosen.or(kernels()[series].take());
    let has_virtiofsd = |dir: &&str| Path::new(dir).join("virtiofsd").exists();
    let can_run = require::root()
        && require::tools(&[
            "qemu-system-x86_64",
            "busybox",
            "cpio",
            "xz",
            "mkfs.ext4",
            "ip",
        ])
        && require::that(
            ["/usr/libexec", "/usr/lib/qemu"].iter().any(has_virtiofsd),
            "virtiofsd",
        )
        && require::that(kernel.is_some(), "kernels (.ci/fetch-kernels)");
    kernel.filter(|_| can_run)
}

/// A command to which the program for the VM is appended. `MOS_VM_KERNEL` overrides `series`.
pub fn vm(series: usize) -> Option<Command> {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut command = fresh("sh");
    command
        .arg(source("beds/vm.sh"))
        .arg(vm_kernel(series)?)
        .env("VM_SHARE", programs.parent().unwrap())
        .env("VM_COPY", programs);
    spawn::dies_with_us(&mut command, SIGTERM);
    Some(command)
}

fn build_e2e() -> String {
    let mut cargo = release::cargo();
    cargo.args(["test", "--test", "e2e", "--no-run", "--message-format=json"]);
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    let out = cargo.output().unwrap();
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&out.stderr)
    );
    let messages = serde_json::Deserializer::from_slice(&out.stdout).into_iter();
    let executable = |message: serde_json::Value| {
        let path = message["executable"].as_str()?;
        (message["target"]["name"] == "e2e").then(|| path.to_owned())
    };
    messages.flatten().find_map(executable).unwrap()
}

/// Its output is not captured, because a long run should show its progress.
#[test]
fn e2e_passes_with_encryption_required() {
    let Some(mut vm) = vm(1) else { return };
    let tests = std::env::var("MOS_VM_TESTS").unwrap_or(SHORT.into());
    vm.args(["env", "MOS_PLAYGROUND_ENCRYPTION=required"]);
    vm.args(["MOS_NO_ISOLATION=1", &build_e2e()]);
    assert!(
        vm.args(tests.split_whitespace())
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn a_relay_can_neither_read_nor_alter_traffic() {
    watch_the_wire(&[]);
}

#[test]
fn nodes_with_and_without_kernel_tls_work_together() {
    for node in ["1", "2"] {
        watch_the_wire(&["mixed", node]);
    }
}

fn watch_the_wire(args: &[&str]) {
    let Some(mut vm) = vm(0) else { return };
    vm.arg("python3").arg(source("encryption/wire.py")).arg(MOS);
    vm.args(args);
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let out = process::run_in(project, vm, Duration::from_secs(1800));
    let text = [out.stdout, out.stderr].concat();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&text));
}

/// The `e2e` test of in-guest socket I/O uses one node, where nothing is encrypted.
#[test]
fn guests_use_encrypted_sockets_themselves() {
    let Some(mut vm) = vm(1) else { return };
    // Only a guest with a high syscall rate gets the sockets.
    vm.env("VM_OPTIONS", "-icount shift=0");
    vm.arg("sh").arg(source("encryption/guest_io.sh"));
    vm.arg(MOS).arg(compile::gcc("mail/busy.c", &["-static"]));
    assert!(vm.status().unwrap().success());
}

#[test]
fn a_rolling_upgrade_of_6e22cbd_loses_no_process() {
    upgrade("6e22cbd");
}

#[test]
fn a_rolling_upgrade_of_f1c443a3_loses_no_process() {
    upgrade("f1c443a3");
}

#[test]
fn a_rolling_upgrade_of_097d6fa3_loses_no_process() {
    upgrade("097d6fa3");
}

#[test]
fn a_rolling_upgrade_of_a55edf00_loses_no_process() {
    upgrade("a55edf00");
}

#[test]
fn a_rolling_upgrade_of_38ef7f4f_loses_no_process() {
    upgrade("38ef7f4f");
}

/// Runs on this machine.
fn upgrade(commit: &str) {
    let Some(previous) = release::binary(commit) else {
        return;
    };
    let mut command = fresh(previous);
    command.args(["playground", "--no-balance", "--", "bash"]);
    command.arg(source("encryption/upgrade.sh")).arg(MOS);
    let out = process::run(command, Duration::from_secs(300));
    assert!(out.stdout.ends_with(b"passed\n"), "{out:?}");
}
