//! `mosq wait`.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::sys::ancestry::lineage;
use crate::sys::procfs::{self, Stat};
use crate::sys::{process, unix};
use crate::wire::queue::client::{Session, error_of};
use crate::wire::queue::{JobId, Reply, Request};

use crate::applets::job_ids::{self, JobTable};
use crate::applets::proc;

/// mosrun submits its job long before it has used this much CPU time.
const STARTUP_CPU_NS: u64 = 100_000_000;
/// Under mosrun, a forked shell may sleep in syscalls before it executes its command.
const EXEC_TIMEOUT: Duration = Duration::from_secs(1);
/// Older processes are not waited for.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

pub fn wait(id: Option<JobId>) -> io::Result<()> {
    await_starting_processes()?;
    let enclosing = job_ids::enclosing();
    let mut shows_notice = io::stderr().is_terminal();
    let notify = || {
        if std::mem::take(&mut shows_notice) {
            eprintln!("mosq: waiting for your jobs (see \"mosq listall\")");
        }
    };
    match Session::open()?.ask(&Request::Wait { id, enclosing }, notify)? {
        Reply::Done => Ok(()),
        other => Err(error_of(other)),
    }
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
        // The caller of a running batch job has several threads.
        return procfs::threads(pid).is_ok_and(|threads| threads.len() == 1)
            && words.any(|word| word.starts_with('-') && word.contains(['q', 'Q', 'J']));
    }
    age < EXEC_TIMEOUT && procfs::comm(stat.ppid).is_ok_and(|parent| parent == stat.comm)
}
