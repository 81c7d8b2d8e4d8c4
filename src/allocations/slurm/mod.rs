//! Runs Slurm's commands on a thread, because a busy controller must not delay a drain.

pub(super) mod client;
pub mod options;
mod outputs;
pub(super) mod reasons;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};
use std::{env, io};

use super::policy::calls::{Call, Listing, Reply, State, Submission};
use crate::ssh::timed;
use crate::sys::{spawn, unix};
use client::{Client, Machine, Printed};
use outputs::Outputs;

/// For one of Slurm's commands.
pub const TIMEOUT: Duration = Duration::from_secs(75);
/// The first argument of the `mos up` that runs [`cancel_later`]. The mark, the clusters and the
/// spared jobs follow, the last two with commas between them.
pub const CANCEL_ARGUMENT: &str = "--cancel-jobs";
/// A job whose node has just exited completes within this time, and then counts as a success.
const EXIT_TIME: Duration = Duration::from_millis(500);
/// The interval between attempts to cancel the jobs doubles within this range, for three days.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const MAX_RETRY: Duration = Duration::from_secs(60);
const RETRIES: usize = 3 * 24 * 60;
/// With these variables, sbatch would wait or submit an array, and the others would select among the jobs.
const IGNORED: [&str; 4] = ["SBATCH_WAIT", "SBATCH_ARRAY_INX", "SQUEUE_", "SCANCEL_"];

/// The jobs to submit.
pub struct Request {
    pub options: Vec<String>,
    /// Its name is the mark of the jobs, so it must be unique.
    pub script: PathBuf,
    /// The output of each job is beside it.
    pub join_file: PathBuf,
}

pub struct Slurm {
    calls: Sender<Call>,
    thread: JoinHandle<Worker>,
}

struct Worker {
    client: Client,
    outputs: Outputs,
    /// For the first job that is accepted.
    warning: Option<String>,
    may_have_jobs: bool,
}

/// Jobs that could not be cancelled.
pub struct Remaining {
    why: String,
    client: Client,
    spared: Vec<String>,
}

struct ThisMachine;

impl Machine for ThisMachine {
    fn run(&mut self, program: &str, args: &[String]) -> Result<Printed, String> {
        let mut command = Command::new(program);
        let is_ignored = |name: &OsString| {
            let name = name.to_string_lossy();
            (IGNORED.iter()).any(|it| name == *it || it.ends_with('_') && name.starts_with(it))
        };
        for name in env::vars_os().map(|it| it.0).filter(is_ignored) {
            command.env_remove(name);
        }
        if program == "squeue" {
            command.env("SLURM_TIME_FORMAT", client::TIME_FORMAT);
        }
        let output = timed::output(command.args(args), TIMEOUT)
            .map_err(|error| format!("cannot run {program}: {error}"))?;
        let [stdout, stderr] = [&output.stdout, &output.stderr]
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        match stderr.trim() {
            _ if output.status.success() => Ok(Printed { stdout, stderr }),
            "" => Err(format!("{program} has failed ({})", output.status)),
            text => Err(text.replace('\n', "; ")),
        }
    }

    fn seconds_since_epoch(&self) -> f64 {
        let time = SystemTime::UNIX_EPOCH.elapsed();
        time.unwrap_or_default().as_secs_f64()
    }

    fn uid(&self) -> u32 {
        unix::euid()
    }
}

impl Slurm {
    pub fn start(request: Request, on_reply: impl Fn(Reply) + Send + 'static) -> io::Result<Slurm> {
        let mut worker = Worker::new(request);
        let (calls, received) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || {
            received.iter().for_each(|it| on_reply(worker.execute(it)));
            worker
        })?;
        Ok(Slurm { calls, thread })
    }

    pub fn call(&self, call: Call) {
        let _ = self.calls.send(call);
    }

    /// Waits for the running call, cancels all jobs but the `spared` ones, and removes their output.
    pub fn finish(self, spared: &[String]) -> Result<(), Box<Remaining>> {
        drop(self.calls);
        let Ok(mut worker) = self.thread.join() else {
            return Ok(());
        };
        let result = worker.cancel_all(spared);
        worker.outputs.take(&Listing::default());
        match result {
            Err(why) if worker.may_have_jobs => Err(Box::new(Remaining {
                why,
                client: worker.client,
                spared: spared.into(),
            })),
            _ => Ok(()),
        }
    }
}

impl Worker {
    fn new(request: Request) -> Worker {
        let variable = |name: &str| env::var(name).ok();
        let warning = options::gpu_warning(&request.options, variable);
        let mark = request.script.file_name().unwrap_or_default();
        let clusters = options::clusters(&request.options, variable);
        let mut client = Client::new(mark.display().to_string(), clusters);
        let outputs = Outputs::new(request.join_file);
        client.set_request(
            &outputs.pattern(),
            request.options,
            request.script.display().to_string(),
        );
        Worker {
            client,
            outputs,
            warning,
            may_have_jobs: false,
        }
    }

    fn execute(&mut self, call: Call) -> Reply {
        let mut reply = self.client.execute(call, &mut ThisMachine);
        match &mut reply {
            Reply::Submitted(Submission::Accepted { id, warnings }) => {
                self.outputs.add(id.iter());
                self.may_have_jobs = true;
                warnings.extend(self.warning.take());
            }
            Reply::Submitted(Submission::Failed { is_busy, .. }) => self.may_have_jobs |= *is_busy,
            Reply::Listed(Ok(listing)) => listing.outputs = self.outputs.take(listing),
            Reply::Listed(Err(_)) => {}
        }
        reply
    }

    fn cancel_all(&mut self, spared: &[String]) -> Result<(), String> {
        let mut jobs = self.client.list(&mut ThisMachine, |_| false)?.jobs;
        self.outputs.add(jobs.keys());
        jobs.retain(|id, it| !it.state.is_over() && !spared.contains(id));
        if jobs.is_empty() {
            return Ok(());
        } else if jobs.values().any(|it| it.state == State::Running) {
            thread::sleep(EXIT_TIME);
        }
        self.client.cancel_all(&mut ThisMachine, spared)
    }
}

impl Remaining {
    /// What the user is told if [`Remaining::persist`] follows.
    pub fn notice(&self) -> String {
        let why = &self.why;
        format!("{why}; a background process cancels the jobs when Slurm answers again")
    }

    pub fn persist(mut self) {
        let intervals = std::iter::successors(Some(FIRST_RETRY), |it| Some(MAX_RETRY.min(2 * *it)));
        for interval in intervals.take(RETRIES) {
            thread::sleep(interval);
            if self
                .client
                .cancel_all(&mut ThisMachine, &self.spared)
                .is_ok()
            {
                return;
            }
        }
    }

    /// Starts a process that persists, and returns what the user is told.
    pub fn leave_to_background(&self) -> String {
        let mut mos = Command::new("/proc/self/exe");
        mos.arg0("mos").args(["up", CANCEL_ARGUMENT]);
        let clusters = Vec::from_iter(self.client.clusters.iter().cloned());
        mos.args([
            &self.client.mark,
            &clusters.join(","),
            &self.spared.join(","),
        ]);
        mos.stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        spawn::in_new_session(&mut mos);
        spawn::with_signal_mask(&mut mos, unix::SignalMask::empty());
        match mos.spawn() {
            Ok(_) => self.notice(),
            Err(_) => format!("{}; cancel the remaining jobs yourself", self.why),
        }
    }
}

/// Cancels the jobs with this mark as soon as Slurm answers.
pub fn cancel_later(mark: &str, clusters: &str, spared: &str) -> io::Result<()> {
    if !super::program::is_mark(mark) {
        return Err(io::Error::other(format!(
            "{mark} is not the mark of a cluster"
        )));
    }
    let clusters = clusters.split_terminator(',').map(String::from);
    let remaining = Remaining {
        why: String::new(),
        client: Client::new(mark.into(), clusters.collect()),
        spared: spared.split_terminator(',').map(String::from).collect(),
    };
    remaining.persist();
    Ok(())
}
