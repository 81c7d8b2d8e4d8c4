//! Tools and privileges that some tests need.
//!
//! Each function returns whether the test can go on. If not, it prints a `SKIPPED` line, or fails
//! the test when `MOS_NO_SKIP` is set, as it is in CI.

use std::io::Write;

use mos::sys::spawn::fresh;

/// Reports that the current test, or a part of it, cannot run without `what`.
pub fn skip(what: &str) {
    assert!(
        std::env::var_os("MOS_NO_SKIP").is_none(),
        "needs {what}, and MOS_NO_SKIP is set"
    );
    report(what);
}

/// Like [`skip`], for CPU and kernel features that CI cannot provide.
pub fn report(what: &str) {
    let thread = std::thread::current();
    let line = format!(
        "SKIPPED {}: needs {what}\n",
        thread.name().unwrap_or_default()
    );
    // `eprintln!` is captured, and hidden if the test passes.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

#[must_use]
pub fn that(available: bool, what: &str) -> bool {
    if !available {
        skip(what);
    }
    available
}

#[must_use]
pub fn root() -> bool {
    that(mos::sys::unix::euid() == 0, "root")
}

/// Commands in `PATH`.
#[must_use]
pub fn tools(names: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let exists = |name: &str| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    names.iter().all(|name| that(exists(name), name))
}

/// What post-copy migration needs.
#[must_use]
pub fn userfaultfd() -> bool {
    let device = mos::sys::missing::Device::open();
    that(device.is_some(), "permission to open /dev/userfaultfd")
}

/// Permission to create user, mount, network and pid namespaces.
#[must_use]
pub fn namespaces() -> bool {
    let probe = fresh("unshare")
        .args(["-Urnpf", "--mount-proc", "true"])
        .output();
    that(
        probe.is_ok_and(|out| out.status.success()),
        "user namespaces",
    )
}

/// Permission to create a mount namespace without a user namespace.
#[must_use]
pub fn mount_namespace() -> bool {
    let probe = fresh("unshare").args(["-m", "true"]).output();
    that(
        probe.is_ok_and(|out| out.status.success()),
        "a mount namespace",
    )
}
