//! `mosq wait`.

use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::config::Paths;
use crate::sys::ancestry::lineage;
use crate::sys::procfs::{self, Stat};
use crate::sys::{process, unix};
use crate::wire::queue::client::{Session, error_of};
use crate::wire::queue::command::unescape;
use crate::wire::queue::history::{Finished, History, Line, Scope};
use crate::wire::queue::{JobId, Millis, Reply, Request, State};

use crate::applets::job_ids::{self, JobTable};
use crate::applets::proc;

/// mosrun submits its job long before it has used this much CPU time.
const STARTUP_CPU_NS: u64 = 100_000_000;
/// Under mosrun, a forked shell may sleep in syscalls before it executes its command.
const EXEC_TIMEOUT: Duration = Duration::from_secs(1);
/// Older processes are not waited for.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const MAX_LISTED: usize = 100;

/// Returns the number of jobs that did not succeed.
pub fn wait(id: Option<JobId>) -> io::Result<usize> {
    let began = process::realtime_ns() as u64 / 1_000_000;
    await_starting_processes()?;
    let enclosing = job_ids::enclosing();
    let scope = Scope {
        uid: unix::euid(),
        id,
        within: enclosing.first().copied(),
    };
    let reply = std::thread::scope(|threads| {
        let (_running, done) = mpsc::channel();
        if io::stderr().is_terminal() {
            let show = move || show_progress(scope, &done);
            let _ = std::thread::Builder::new().spawn_scoped(threads, show);
        }
        Session::open()?.ask(&Request::Wait { id, enclosing }, || ())
    })?;
    if reply != Reply::Done {
        return Err(error_of(reply));
    }
    let failed = failures(scope, began)?;
    for job in failed.iter().take(MAX_LISTED) {
        let command = unescape(&job.command).replace(char::is_control, "?");
        eprintln!("mosq: job {} {}: {command}", job.pid, job.end);
    }
    if let more @ 1.. = failed.len().saturating_sub(MAX_LISTED) {
        eprintln!("mosq: {more} more jobs failed (see \"mos q history\")");
    }
    Ok(failed.len())
}

fn show_progress(scope: Scope, done: &mpsc::Receiver<()>) {
    const CLEAR: &str = "\r\x1b[K";
    let mut ending = "";
    while done.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let Ok(table) = JobTable::fetch() else {
            continue;
        };
        let jobs = table
            .iter()
            .filter(|it| scope.covers(it.uid, it.id, &it.enclosing));
        let (waiting, running): (Vec<_>, Vec<_>) = jobs.partition(|it| it.state == State::Waiting);
        eprint!(
            "{CLEAR}mosq: waiting for your jobs: {} running, {} queued",
            running.len(),
            waiting.len()
        );
        ending = CLEAR;
    }
    eprint!("{ending}");
}

/// A failure counts until an earlier `mosq wait` has reported it and another job has ended since.
/// So a job that failed before the wait began is not missed, and repeating a wait changes nothing.
fn failures(scope: Scope, began: Millis) -> io::Result<Vec<Finished>> {
    let covers = |scope: Scope, job: &Finished| scope.covers(job.uid, job.id, &job.enclosing);
    let (mut reported, mut new) = (Vec::new(), Vec::new());
    History::of(&Paths::from_env()).read(|line| {
        match line {
            Line::Job(job) if covers(scope, &job) => {
                reported.clear();
                new.extend(job.end.is_failure().then_some(job));
            }
            Line::Waited(earlier, at) if at < began && earlier.uid == scope.uid => {
                reported.extend(new.extract_if(.., |job| covers(earlier, job)))
            }
            _ => {}
        }
        Ok(())
    })?;
    reported.append(&mut new);
    Ok(reported)
}

/// In `mosrun -q prog & mosq wait`, the first command may not even have executed mosrun yet. Waits
/// for the earlier processes of this user and session that may be about to submit a job.
fn await_starting_processes() -> io::Result<()> {
    let own = procfs::stat(process::pid())?;
    let ancestors: Vec<i32> = lineage(process::pid()).collect();
    let is_earlier = |stat: Stat| stat.session == own.session && stat.start_time <= own.start_time;
    let mut pids = procfs::processes()?;
    pids.retain(|pid| {
        !ancestors.contains(pid)
            && procfs::stat(*pid).is_ok_and(is_earlier)
            && procfs::status(*pid).is_ok_and(|it| it.uid == unix::uid())
    });
    loop {
        // A mosd that is down is reported by the request that follows.
        if let Ok(jobs) = JobTable::fetch() {
            pids.retain(|pid| jobs.get(*pid).is_none());
        }
        pids.retain(|pid| procfs::stat(*pid).is_ok_and(|stat| may_submit(*pid, &stat)));
        if pids.is_empty() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn may_submit(pid: i32, stat: &Stat) -> bool {
    let born = Duration::from_millis(stat.start_time * 1000 / unix::clock_ticks());
    let age = Duration::from_nanos(process::boottime_ns() as u64).saturating_sub(born);
    if stat.is_over() || age > STARTUP_TIMEOUT || stat.utime_ns + stat.stime_ns > STARTUP_CPU_NS {
        return false;
    }
    if matches!(stat.state, b'R' | b'D') {
        return true;
    }
    if matches!(&*stat.comm, "mosrun" | "mosenv" | "mosbatch" | "mos") {
        let line = proc::command_line(pid, &stat.comm);
        let mut words = line.split(' ');
        let is_long = |word: &str| {
            ["--threads", "--gpus", "--time-limit", "--retry", "--detach"]
                .iter()
                .any(|it| word.starts_with(it))
        };
        // The caller of a running batch job has several threads.
        return procfs::threads(pid).is_ok_and(|threads| threads.len() == 1)
            && words.any(|word| {
                word.starts_with('-') && (word.contains(['q', 'Q', 'J']) || is_long(word))
            });
    }
    age < EXEC_TIMEOUT && procfs::comm(stat.ppid).is_ok_and(|parent| parent == stat.comm)
}
