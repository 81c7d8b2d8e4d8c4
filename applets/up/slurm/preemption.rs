//! Learns that the job of this process has been pre-empted, at the start of its grace time.
//!
//! Slurm then signals only the job's steps, so a step is kept that ends on any signal. Warning
//! signals (`sbatch --signal`) end it too, and one of them may stand for pre-emption
//! (`preempt_send_user_signal`). So the controller is asked which it was.

use std::io::{self, Read};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use super::{Error, PROMPT_TIMEOUT, field, running_job, scontrol_within, srun_on};

/// It also ends with its input, and so with this process.
const STEP: &str = "trap 'exit 0' HUP INT QUIT TERM USR1 USR2 ALRM URG XCPU; echo; read x; exit 0";
/// The interval between the starts of steps doubles within this range.
const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Watch {
    job: String,
    is_ending: Arc<AtomicBool>,
}

impl Watch {
    /// Without a step, only the signal at the end of the grace time is noticed.
    pub fn start(job: &str, node: &str) -> Watch {
        let watch = Watch {
            job: job.into(),
            is_ending: Arc::default(),
        };
        let (shared, node) = (watch.clone(), node.to_owned());
        let _ = thread::Builder::new().spawn(move || shared.keep_step(&node));
        watch
    }

    pub fn is_ending(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Call when this process has got a warning signal.
    pub fn on_warning(&self) {
        let shared = self.clone();
        let _ = thread::Builder::new().spawn(move || shared.ask(true));
    }

    /// `is_signalled` stands for the answer if there is none. A needless drain only costs time.
    fn ask(&self, is_signalled: bool) {
        let details = scontrol_within(&["show", "job", &self.job], PROMPT_TIMEOUT);
        let is_ending = details.ok().and_then(|it| is_ending(&it, &self.job));
        (self.is_ending).fetch_or(is_ending.unwrap_or(is_signalled), Relaxed);
    }

    fn keep_step(&self, node: &str) {
        let mut interval = FIRST_RETRY;
        while !self.is_ending() {
            let began = Instant::now();
            if self.run_step(node).is_ok() {
                self.ask(true);
            }
            thread::sleep(interval.saturating_sub(began.elapsed()));
            interval = MAX_RETRY.min(2 * interval);
        }
    }

    /// Returns when the step has ended, and fails if it has not started.
    fn run_step(&self, node: &str) -> io::Result<()> {
        let mut srun = srun_on(node);
        srun.args(["--chdir=/", "/bin/sh", "-c", STEP]);
        srun.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut srun = srun.stderr(Stdio::null()).spawn()?;
        let (_input, output) = (srun.stdin.take(), srun.stdout.as_mut());
        let started = output.map_or(Ok(()), |it| it.read_exact(&mut [0]));
        if started.is_ok() {
            // The signal may have been sent before the step existed.
            self.ask(false);
        }
        // A site's task prolog may print more.
        srun.wait_with_output().and(started)
    }
}

/// `None` if scontrol's output does not describe the job.
fn is_ending(details: &str, id: &str) -> Option<bool> {
    match running_job(details, id) {
        Ok(job) => Some(field(job, "PreemptTime=").is_some_and(|it| it != "None")),
        Err(Error::NotRunning(_)) => Some(field(details, "JobState=") != Some("SUSPENDED")),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_told_from_preemption() {
        let ends = |rest| is_ending(&format!("JobId=7 JobName=mos\n JobState={rest}\n"), "7");
        assert_eq!(ends("RUNNING"), Some(false));
        assert_eq!(ends("RUNNING PreemptTime=None"), Some(false));
        assert_eq!(ends("SUSPENDED"), Some(false));
        assert_eq!(ends("RUNNING PreemptTime=2027-01-05T06:00:00"), Some(true));
        assert_eq!(ends("COMPLETING"), Some(true));
        assert_eq!(is_ending("", "7"), None);
    }
}
