//! `mos up -- COMMAND`: runs one command on a temporary cluster, or on the kept one.
//!
//! Each agent removes its node when its input ends, so this process may be killed at any time.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use libc::{SIGALRM, SIGURG, SIGXCPU};

use super::job_options::{self, Job};
use super::link::Link;
use super::protocol::Request;
use super::saving::Saving;
use super::setup::{self, Node, Options};
use super::slurm::{self, Allocation};
use crate::applets::checkpoint::series::Mosd;
use crate::applets::common::{announce, fail};
use crate::applets::{mosrun, workers};
use crate::config::Paths;
use crate::link::control;
use crate::sys::launch::{NOT_STARTED, interface_open, set_variable, with_initial_dispositions};
use crate::sys::unix::{
    self, SIGCHLD, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SignalFd,
};
use crate::sys::{abi, job, procfs, socket, spawn};

/// The signals that are passed to the command.
pub const SIGNALS: [i32; 9] = [
    SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM, SIGURG, SIGXCPU,
];
pub const KEYBOARD_SIGNALS: [i32; 2] = [SIGINT, SIGQUIT];
/// A scheduler signals the processes of a job one after the other, within this time.
const SIGNAL_SPREAD: Duration = Duration::from_millis(200);

/// Returns the exit status.
pub fn run(options: &Options, request: &job_options::Request) -> i32 {
    exit_status(leave_job().and_then(|()| run_on_cluster(options, request)))
}

/// Reports an error, and imitates a death by SIGINT.
pub fn exit_status(result: io::Result<ExitStatus>) -> i32 {
    match result {
        Ok(status) => {
            // A shell ends a loop only if the command was terminated by the signal.
            if status.signal() == Some(SIGINT) {
                job::raise_default(SIGINT);
            }
            status.code().unwrap_or(128 + status.signal().unwrap_or(0))
        }
        Err(error) => {
            announce("");
            fail("mos up", error);
            NOT_STARTED
        }
    }
}

/// Fails within a job of mos, and otherwise removes what such a job has left in the environment.
pub fn leave_job() -> io::Result<()> {
    if interface_open("needmem", 0, 0).is_ok() {
        return Err(io::Error::other(
            "this process already runs in a cluster; run the command without mos up",
        ));
    }
    // A Slurm job may have inherited the count of the job that submitted it.
    workers::forget_count();
    Ok(())
}

fn run_on_cluster(options: &Options, request: &job_options::Request) -> io::Result<ExitStatus> {
    let kept = Paths::from_env();
    if options.hosts.is_empty() && !slurm::is_in_job() && kept.secret().exists() {
        return run_on_kept(&kept, options, request);
    }
    let allocation = options
        .hosts
        .is_empty()
        .then(Allocation::enter)
        .transpose()?;
    let job = request.prepare(Mosd::New)?;
    let mut nodes = without_stdout(|| setup::temporary(options, allocation))?;
    let status = execute_on(&mut nodes, &job);
    await_jobs(&nodes[0].link);
    // Node 1 is first, so that it does not report the others as lost.
    drop(nodes.remove(0));
    std::thread::scope(|scope| {
        for node in nodes {
            let _ = std::thread::Builder::new().spawn_scoped(scope, || drop(node));
        }
    });
    job.saving.iter().for_each(|it| it.on_exit(&status));
    status
}

/// Call before node 1 is removed.
pub fn await_jobs(home: &Link) {
    let remaining = home.ask(&Request::AwaitJobs).unwrap_or_default();
    if !remaining.is_empty() {
        eprintln!("mos up: killing the processes that outlived the command: {remaining}");
    }
}

/// Becomes the command, unless this process has to hold its lock file or to handle its signals.
fn run_on_kept(
    paths: &Paths,
    options: &Options,
    request: &job_options::Request,
) -> io::Result<ExitStatus> {
    if options.port.is_some() || options.interfaces.is_some() {
        return Err(io::Error::other(
            "--port and --interface apply only to a new cluster; name its hosts",
        ));
    }
    if !paths.is_system() && paths.up_option().is_some() {
        set_variable("PATH", Some(&path_with_commands(paths)));
    }
    let job = request.prepare(Mosd::Running)?;
    if job.is_restart || job.saving.as_ref().is_some_and(|it| it.saves_on_term) {
        let status = execute(paths, &job, block_signals()?, || {});
        job.saving.iter().for_each(|it| it.on_exit(&status));
        return status;
    }
    job.saving.iter().for_each(|it| it.on_exec(paths));
    let status = mosrun::run(&[&["mosrun".into(), "--workers".into()], &job.words[..]].concat());
    Ok(ExitStatus::from_raw(status << 8))
}

/// Discards what `work` prints on stdout, which is reserved for the command.
fn without_stdout<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let saved = io::stdout().as_fd().try_clone_to_owned()?;
    unix::dup_onto(
        File::options().write(true).open("/dev/null")?.as_raw_fd(),
        1,
    )?;
    let result = work();
    unix::dup_onto(saved.as_raw_fd(), 1)?;
    result
}

/// Blocks the signals that [`execute`] handles.
pub fn block_signals() -> io::Result<SignalFd> {
    SignalFd::new(&[&SIGNALS[..], &[SIGCHLD]].concat())
}

fn execute_on(nodes: &mut [Node], job: &Job) -> io::Result<ExitStatus> {
    let paths = nodes[0].link.facts.paths();
    let mut running = Vec::from_iter(nodes);
    execute(&paths, job, block_signals()?, || {
        running.retain_mut(|Node { member, link }| {
            let Some(why) = link.failure() else {
                return true;
            };
            eprintln!("mos up: {member}: {why}");
            // Without a link process, the node's kernel has closed the connections.
            let _ = control::report_lost(&paths, member.address);
            false
        });
    })
}

/// Runs the command on the node of `paths`, and calls `on_signal` whenever a child may have exited.
pub fn execute(
    paths: &Paths,
    job: &Job,
    mut signals: SignalFd,
    mut on_signal: impl FnMut(),
) -> io::Result<ExitStatus> {
    let mut mosrun = mosrun(paths);
    job.saving.iter().for_each(|it| it.before_start());
    spawn::with_signal_mask(&mut mosrun, signals.before());
    with_initial_dispositions(&mut mosrun);
    spawn::dies_with_us(&mut mosrun, SIGKILL);
    let mut command = mosrun.args(&job.words).spawn()?;
    let (pid, mut group) = (command.id() as i32, GroupSignals::new());
    job.saving.iter().for_each(|it| it.on_start(paths, pid));
    let mut saver = None;
    loop {
        on_signal();
        if let Some(status) = command.try_wait()? {
            return Ok(status);
        }
        let _ = socket::wait_readable(&signals, Duration::from_secs(3600));
        let group_of = |pid| rustix::process::getpgid(rustix::process::Pid::from_raw(pid));
        while let Some(signal) = signals.take() {
            let saving = (job.saving.as_ref()).filter(|it| it.saves_on_term && signal == SIGTERM);
            if saving.is_some() {
                std::thread::sleep(SIGNAL_SPREAD);
            }
            // A job that has got the signal itself may be ending, and its checkpoint would be useless.
            if signal == SIGCHLD || group.take(signal) && group_of(pid) == group_of(0) {
                continue;
            }
            match saving {
                Some(saving) => save_in_background(saving, &mut saver),
                None => drop(unix::kill(pid, signal)),
            }
        }
    }
}

/// Does nothing while an earlier `saver` is running.
fn save_in_background(saving: &Arc<Saving>, saver: &mut Option<JoinHandle<()>>) {
    if saver.as_ref().is_none_or(JoinHandle::is_finished) {
        let saving = Arc::clone(saving);
        let spawned = std::thread::Builder::new().spawn(move || saving.stop("of SIGTERM"));
        *saver = (spawned.inspect_err(|why| eprintln!("mos up: cannot save the job: {why}"))).ok();
    }
}

/// The value of `PATH` with which a job finds the commands of its node.
fn path_with_commands(paths: &Paths) -> OsString {
    let mut path = paths.root().join("bin").into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or("/usr/bin:/bin".into()));
    path
}

fn mosrun(paths: &Paths) -> Command {
    let mut mosrun = Command::new("/proc/self/exe");
    mosrun.arg0("mosrun").arg("--workers");
    if paths.is_temporary() {
        let path = path_with_commands(paths);
        mosrun.env("MOSIX_ROOT", paths.root()).env("PATH", path);
    }
    mosrun
}

/// Detects signals that were sent to the whole process group, and so have reached the command
/// already. They stay pending in an idle child that inherits the signal mask. The kernel signals
/// the newest member of a group first.
struct GroupSignals {
    child: Option<Child>,
    pending: u64,
}

impl GroupSignals {
    fn new() -> GroupSignals {
        let mut cat = Command::new("cat");
        cat.stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        GroupSignals {
            child: cat.spawn().ok(),
            pending: 0,
        }
    }

    fn take(&mut self, signal: i32) -> bool {
        let old = std::mem::replace(self, GroupSignals::new());
        let status = old
            .child
            .as_ref()
            .and_then(|it| procfs::status(it.id() as i32).ok());
        let pending = old.pending | status.map_or(0, |it| it.shared_pending);
        self.pending = pending & !abi::bit(signal);
        pending != self.pending
    }
}

impl Drop for GroupSignals {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
