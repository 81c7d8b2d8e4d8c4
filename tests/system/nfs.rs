//! Checkpoints, migration and direct reads of jobs whose files are on NFS.

use std::path::Path;
use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::kernels::kernels;
use crate::support::{MOS, Scratch, compile, process, require};

#[test]
fn unlinked_files_are_restored_and_refused_leases_are_explained() {
    run("scenario");
}

#[test]
fn guests_read_directly_from_the_server() {
    run("direct");
}

#[test]
fn an_installation_elsewhere_is_seen_at_once_and_writes_wait() {
    run("traced");
}

fn run(scenario: &str) {
    if !require::tools(&["qemu-system-x86_64", "busybox", "cpio"]) {
        return;
    }
    let [Some(kernel), ..] = kernels() else {
        require::skip("Linux 6.1 (.ci/fetch-kernels)");
        return;
    };
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let scratch = Scratch::new("nfs");
    let bin = scratch.path().join("root/bin");
    std::fs::create_dir_all(&bin).unwrap();
    let mut strip = fresh("strip");
    strip.args([MOS, "-o"]).arg(bin.join("mos"));
    let mut gcc = fresh("gcc");
    gcc.args(["-static", "-o"]).arg(bin.join("unlinked"));
    gcc.arg(tests.join("checkpoints/unlinked.c"));
    assert!(strip.status().unwrap().success() && gcc.status().unwrap().success());
    std::fs::copy(compile::gcc("files/view.c", &["-static"]), bin.join("view")).unwrap();
    std::fs::copy(
        compile::gcc("files/reader.c", &["-static"]),
        bin.join("reader"),
    )
    .unwrap();
    let mut bed = fresh("sh");
    bed.arg(tests.join("beds/nfs.sh"))
        .arg(scratch.path())
        .arg(kernel)
        .arg(scenario);
    let out = process::run(bed, Duration::from_secs(900));
    let said = String::from_utf8_lossy(&out.stdout) + String::from_utf8_lossy(&out.stderr);
    assert!(said.lines().any(|line| line.trim() == "passed"), "{said}");
}
