//! Hides the machine's other processes, ports and shared memory from a test.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use mos::sys::spawn::fresh;

use super::{Scratch, compile, process, require};

/// The program of `isolate.c`, if it is wanted and works on this machine.
static ISOLATE: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    // MPI libraries and browsers expect the machine's network interfaces.
    let is_system_suite = matches!(env!("CARGO_CRATE_NAME"), "system");
    if is_system_suite || std::env::var_os("MOS_NO_ISOLATION").is_some() {
        return None;
    }
    let program = compile::gcc("isolate.c", &[]);
    let probe = fresh(&program).arg("true").output().unwrap();
    if !probe.status.success() {
        let error = String::from_utf8_lossy(&probe.stderr);
        require::report(&format!("namespaces to isolate tests ({})", error.trim()));
    }
    probe.status.success().then_some(program)
});

pub fn is_available() -> bool {
    ISOLATE.is_some()
}

/// Like [`fresh`], in new namespaces where the machine allows that.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let Some(isolate) = &*ISOLATE else {
        return fresh(program);
    };
    let mut command = fresh(isolate);
    command.arg(program);
    command
}

/// The first statement of a test that itself connects to daemons or looks for processes. It runs the
/// test in another process, which has new namespaces.
#[allow(unused_macros, reason = "each suite uses a part of the harness")]
macro_rules! isolate {
    () => {
        if $crate::support::isolation::is_available() {
            return $crate::support::isolation::rerun_current_test();
        }
    };
}
#[allow(unused_imports, reason = "each suite uses a part of the harness")]
pub(crate) use isolate;

/// The value of `MOS_NO_ISOLATION` in the process that [`isolate`] has started.
const RERUN: &str = "rerun";

pub fn is_rerun() -> bool {
    std::env::var_os("MOS_NO_ISOLATION").is_some_and(|it| it == RERUN)
}

pub fn rerun_current_test() {
    // The test has its own, shorter limits.
    const LIMIT: Duration = Duration::from_secs(4 * 3600);
    let thread = std::thread::current();
    let mut command = isolated(std::env::current_exe().unwrap());
    command.args(["--show-output", "--exact", thread.name().unwrap()]);
    command.env("MOS_NO_ISOLATION", RERUN);
    let out = process::run(command, LIMIT);
    // It has the `SKIPPED` lines.
    std::io::stderr().write_all(&out.stderr).unwrap();
    let report = String::from_utf8_lossy(&out.stdout);
    let has_passed = out.status.success() && report.contains("test result: ok. 1 passed;");
    assert!(has_passed, "{}{report}", out.status);
    print!("{report}");
}

/// A constant `/proc/stat` for an isolated command.
pub struct FixedLoad {
    path: PathBuf,
    _directory: Scratch,
}

impl FixedLoad {
    /// More runnable threads than any machine has CPUs. A warden then waits seconds for a placement
    /// decision, instead of starting the process at home after a short timeout.
    pub fn overloaded() -> FixedLoad {
        let real = fs::read_to_string("/proc/stat").unwrap();
        let kept = real.lines().filter(|it| !it.starts_with("procs_running "));
        let lines = Vec::from_iter(kept.chain(["procs_running 100000\n"]));
        let directory = Scratch::new("load");
        let path = directory.path().join("stat");
        fs::write(&path, lines.join("\n")).unwrap();
        FixedLoad {
            path,
            _directory: directory,
        }
    }

    /// The environment variable that makes a command see it.
    pub fn variable(&self) -> (&str, &str) {
        ("ISOLATE_PROC_STAT", self.path.to_str().unwrap())
    }
}
