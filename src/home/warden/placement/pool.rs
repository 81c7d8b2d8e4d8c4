//! Workers that announce themselves, and block until they are on their nodes.
//!
//! A blocked worker neither allocates memory at home nor takes a task, so a short job is finished by
//! the workers that stay at home.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::timeout;

/// How long a worker waits for mosd.
const TIMEOUT: Duration = Duration::from_secs(3);

struct Worker {
    parent: Pid,
    /// Its blocked announcement. A mover restarts that to stop the process.
    call: Option<Notification>,
    is_released: bool,
}

#[derive(Default)]
pub struct PoolWorkers {
    workers: HashMap<Pid, Worker>,
    /// The unanswered queries to mosd and their deadlines, by ID.
    queries: HashMap<u64, (Pid, Instant)>,
}

impl PoolWorkers {
    pub fn has(&self, pid: Pid) -> bool {
        self.workers.contains_key(&pid)
    }

    pub fn is_waiting(&self, pid: Pid) -> bool {
        self.workers.get(&pid).is_some_and(|it| !it.is_released)
    }

    pub fn add(&mut self, pid: Pid, parent: Pid, query: u64, now: Instant) {
        self.workers.insert(
            pid,
            Worker {
                parent,
                call: None,
                is_released: false,
            },
        );
        self.queries
            .insert(query, (pid, now + timeout::placement(TIMEOUT)));
    }

    /// Keeps `call` blocked, or returns false if the worker need not wait.
    pub fn block(&mut self, pid: Pid, call: &Notification) -> bool {
        let worker = self.workers.get_mut(&pid).filter(|it| !it.is_released);
        worker.map(|it| it.call = Some(*call)).is_some()
    }

    pub fn on_reply(&mut self, query: u64) -> Option<Pid> {
        self.queries.remove(&query).map(|(pid, _)| pid)
    }

    /// mosd needs more time for its reply.
    pub(crate) fn on_delay(&mut self, query: u64, now: Instant) {
        if let Some((_, deadline)) = self.queries.get_mut(&query) {
            *deadline = now + timeout::placement(TIMEOUT);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.queries.values().map(|(_, at)| *at).min()
    }

    pub fn take_overdue(&mut self, now: Instant) -> Vec<Pid> {
        let overdue = self.queries.extract_if(|_, (_, at)| *at <= now);
        overdue.map(|(_, (pid, _))| pid).collect()
    }

    /// Takes the blocked syscall, in order to restart it.
    pub fn withdraw(&mut self, pid: Pid) -> Option<Notification> {
        self.workers.get_mut(&pid)?.call.take()
    }

    /// Ends the wait, and returns the syscall to complete.
    pub fn release(&mut self, pid: Pid) -> Option<Notification> {
        self.workers.get_mut(&pid)?.is_released = true;
        self.withdraw(pid)
    }

    pub fn waiting_siblings(&self, pid: Pid) -> Vec<Pid> {
        let parent = self.workers.get(&pid).map(|it| it.parent);
        let waiting = self
            .workers
            .iter()
            .filter(|(_, it)| !it.is_released && Some(it.parent) == parent);
        waiting.map(|(pid, _)| *pid).collect()
    }

    pub fn forget(&mut self, pid: Pid) {
        if self.workers.remove(&pid).is_some() {
            self.queries.retain(|_, (asked, _)| *asked != pid);
        }
    }
}
