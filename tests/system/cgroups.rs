//! Limits, page cache and the freezer of real cgroup v2, in virtual machines.

use std::fs;
use std::time::Duration;

use mos::sys::spawn::fresh;

use crate::kernels::kernels;
use crate::support::{MOS, Scratch, compile, process, require, source};

#[test]
fn a_node_respects_cgroup_v2() {
    if !require::tools(&["qemu-system-x86_64", "busybox", "cpio", "xz"]) {
        return;
    }
    let [Some(home), Some(other), ..] = kernels() else {
        return require::skip("kernels (.ci/fetch-kernels)");
    };
    let scratch = Scratch::new("cgroups");
    let bin = scratch.path().join("bin");
    fs::create_dir(&bin).unwrap();
    for name in ["gap", "getcpu", "hold"] {
        let program = compile::gcc(&format!("containers/{name}.c"), &["-static", "-pthread"]);
        fs::copy(program, bin.join(name)).unwrap();
    }
    let install =
        r#"strip -o "$1/mos" "$0" && xz -dcf $(find "$2/" -name 'loop.ko*') >"$1/loop.ko""#;
    let installed = fresh("sh")
        .args(["-c", install, MOS])
        .args([&bin, &home])
        .status();
    assert!(installed.unwrap().success());
    let mut bed = fresh("sh");
    bed.arg(source("beds/kernels.sh"))
        .args([scratch.path(), &source("beds/cgroups.sh"), &home, &other])
        .args(["Haswell-noTSX", "Haswell-noTSX", "root", "0", ""]);
    let out = process::run(bed, Duration::from_secs(900));
    let console = fs::read_to_string(scratch.path().join("machine-1")).unwrap_or_default();
    assert!(
        console.lines().any(|line| line.trim() == "passed"),
        "{console}{}",
        String::from_utf8_lossy(&out.stderr)
    );
}
