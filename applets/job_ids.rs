//! Which job a process belongs to. mosd knows the process that `mosrun` started; its descendants are
//! found by ancestry, and orphans by their environment.

use std::collections::HashMap;
use std::io;

use crate::config::Paths;
use crate::sys::ancestry::lineage;
use crate::sys::launch::set_variable;
use crate::sys::procfs;
use crate::wire::queue::ext::TICKETS;
use crate::wire::queue::{Job, JobId, MAX_NESTING, Ticket, client};

const JOB_ID: &str = "MOS_JOB_ID";

pub fn inherited() -> Option<JobId> {
    std::env::var(JOB_ID).ok()?.parse().ok()
}

pub fn export(id: JobId) {
    set_variable(JOB_ID, Some(id.0.to_string().as_ref()));
}

/// The queued jobs within which this process runs, innermost first.
pub fn enclosing() -> Vec<Ticket> {
    let text = std::env::var(TICKETS).unwrap_or_default();
    let numbers = text.split(',').filter_map(|word| word.parse().ok());
    numbers.map(Ticket).take(MAX_NESTING).collect()
}

pub fn export_enclosing(innermost: Ticket) {
    let tickets = [innermost]
        .into_iter()
        .chain(enclosing().into_iter().filter(|it| *it != innermost));
    let words: Vec<String> = tickets.map(|ticket| ticket.0.to_string()).collect();
    set_variable(TICKETS, Some(words.join(",").as_ref()));
}

/// The processes of this node that were started with `-q`, `-Q` or a job ID, by pid.
pub struct JobTable(HashMap<i32, Job>);

impl JobTable {
    pub fn fetch() -> io::Result<JobTable> {
        let jobs = client::local_jobs(&Paths::from_env())?;
        Ok(JobTable(
            jobs.into_iter().map(|job| (job.pid, job)).collect(),
        ))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Job> {
        self.0.values()
    }

    pub fn get(&self, pid: i32) -> Option<&Job> {
        self.0.get(&pid)
    }

    /// The job ID of a process, if the process that `mosrun` started is still among its ancestors.
    pub fn recorded_id(&self, pid: i32) -> Option<JobId> {
        if self.0.is_empty() {
            return None;
        }
        lineage(pid).find_map(|pid| self.get(pid))?.id
    }

    /// Also finds the ID of an orphan. That reads its memory, so do it only when selecting by ID.
    pub fn id_of(&self, pid: i32) -> Option<JobId> {
        self.recorded_id(pid).or_else(|| id_in_environment(pid))
    }
}

fn id_in_environment(pid: i32) -> Option<JobId> {
    let bytes = std::fs::read(format!("/proc/{}/environ", procfs::living(pid))).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let mut variables = text.split('\0').filter_map(|entry| entry.split_once('='));
    variables.find(|(name, _)| *name == JOB_ID)?.1.parse().ok()
}
