//! Running commands with a time limit, and waiting for conditions.

use std::cell::Cell;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{LazyLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use mos::sys::spawn::{self, fresh};
use mos::sys::unix::SIGTERM;

use super::Scratch;

/// `PATH` with Python's own directory first: `python3` may be a wrapper script that starts many processes.
static PATH: LazyLock<String> = LazyLock::new(|| {
    let program = "import os, sys; print(os.path.dirname(sys.executable))";
    let out = fresh("python3")
        .args(["-c", program])
        .output()
        .expect("the tests need python3");
    let dir = String::from_utf8(out.stdout).unwrap();
    format!("{}:{}", dir.trim_end(), std::env::var("PATH").unwrap())
});

/// Held for reading by each command that runs, and for writing by [`alone`].
static CPUS: RwLock<()> = RwLock::new(());

thread_local! {
    static IS_ALONE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `test` while no other test is in [`run`], for programs that must keep up with a timer or need all CPUs.
pub fn alone(test: impl FnOnce()) {
    let _exclusive = CPUS.write().unwrap_or_else(PoisonError::into_inner);
    IS_ALONE.set(true);
    test();
    IS_ALONE.set(false);
}

/// Runs this in a fresh directory, without input, and gives its output; killed, with all that it started, when it takes too long.
pub fn run(command: Command, limit: Duration) -> Output {
    run_in(Scratch::new("cwd").path(), command, limit)
}

/// Like [`run`], in the directory `cwd`.
pub fn run_in(cwd: &Path, mut command: Command, limit: Duration) -> Output {
    let _shared = (!IS_ALONE.get()).then(|| CPUS.read().unwrap_or_else(PoisonError::into_inner));
    let scratch = Scratch::new("run");
    let file = |name: &str| std::fs::File::create(scratch.path().join(name)).unwrap();
    // cargo's library directories would cost every remote exec dozens of failed lookups.
    command.env("PATH", &*PATH).env_remove("LD_LIBRARY_PATH");
    // Unbuffered, Python writes a line in pieces, and a test could read the first one alone.
    command.env_remove("PYTHONUNBUFFERED");
    // The scheduler divides the CPUs between sessions (autogroups). In one session, a busy test would starve the others.
    spawn::in_new_session(&mut command);
    spawn::dies_with_us(&mut command, SIGTERM);
    let child = command
        .current_dir(cwd)
        .stdin(Stdio::null())
        .stdout(file("out"))
        .stderr(file("err"))
        .spawn()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (status, late) = wait(child, limit);
    let mut stderr = std::fs::read(scratch.path().join("err")).unwrap();
    if let Some(processes) = late {
        stderr.extend(format!("\n{processes}(ended by the test after {limit:?})\n").bytes());
    }
    Output {
        status,
        stdout: std::fs::read(scratch.path().join("out")).unwrap(),
        stderr,
    }
}

/// The exit status of this child, and its processes at the time limit if it reached that. A playground
/// gets the chance to clean up.
fn wait(mut child: Child, limit: Duration) -> (ExitStatus, Option<String>) {
    let begin = Instant::now();
    let mut late = None;
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return (status, late);
        }
        if begin.elapsed() > limit + Duration::from_secs(15) {
            let _ = child.kill();
        } else if begin.elapsed() > limit && late.is_none() {
            late = Some(subtree(child.id()));
            signal(&child.id().to_string(), "TERM");
        }
        std::thread::sleep(Duration::from_millis(3));
    }
}

/// A line for `root` and for each of its descendants, with the kernel function in which it waits.
fn subtree(root: u32) -> String {
    let columns = "pid=,ppid=,stat=,wchan:24=,time=,comm=";
    let listing = fresh("ps").args(["-eH", "-o", columns]).output();
    let listing = listing.map(|it| it.stdout).unwrap_or_default();
    let (mut pids, mut lines) = (vec![root.to_string()], String::new());
    for line in String::from_utf8_lossy(&listing).lines() {
        let ids = Vec::from_iter(line.split_whitespace().take(2).map(str::to_owned));
        if ids.iter().any(|id| pids.contains(id)) {
            pids.push(ids[0].clone());
            lines.extend([line, "\n"]);
        }
    }
    lines
}

/// Sends a signal by name, to a process, or to a group with a minus sign before its number.
pub fn signal(pid: &str, name: &str) {
    let _ = fresh("kill")
        .args([&format!("-{name}"), "--", pid])
        .stderr(Stdio::null())
        .status();
}

/// Polls `condition` for up to two minutes.
pub fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    wait_within(Duration::from_secs(120), what, condition);
}

/// Polls `condition`, and fails the test if it is still false after `limit`.
pub fn wait_within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !condition() {
        assert!(begin.elapsed() < limit, "timed out waiting: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A number from `/proc/PID/status`, such as `RssAnon` in KiB.
pub fn status_field(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mut values = (status.lines()).filter_map(|it| it.strip_prefix(name)?.strip_prefix(':'));
    let number = values.next().unwrap().split_whitespace().next();
    number.unwrap().parse().unwrap()
}
