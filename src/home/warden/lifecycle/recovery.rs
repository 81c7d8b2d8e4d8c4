//! `mosrun --survive`: provides journals, starts recoveries, and reports unprotected processes.

use std::fs::File;
use std::io;
use std::time::Instant;

use crate::home::mover::Job;
use crate::home::mover::recovery::{self, Protection};
use crate::home::warden::Warden;
use crate::home::warden::outage::tell_user;
use crate::home::warden::tree::Process;
use crate::sys::ids::Pid;
use crate::sys::{limits, nameless, procfs};
use crate::wire::events::{Change, Event};

const DIRECTORY: &str = "/var/tmp";

impl Warden {
    pub(crate) fn create_journal(&mut self, pid: Pid) -> io::Result<File> {
        create_journal(pid).inspect_err(|error| {
            self.on_unprotected(pid, &format!("its journal cannot be created: {error}"));
        })
    }

    /// Each deputy that has lost its channel repeats this request until a mover serves it.
    pub(crate) fn recover(&mut self, pid: Pid) {
        self.register(pid);
        // A mover may be waiting for an execve(2) that the host has announced.
        self.cancel_start(pid);
        let Some(Protection::Journal { has_printed, .. }) = Protection::of(pid.0) else {
            return;
        };
        if self.movers.holds(pid) {
            return;
        }
        if !self.survivors.may_recover(pid, Instant::now()) {
            return recovery::abandon(pid.0, "it has been lost too often");
        }
        match self.spawn_mover(pid, &Job::Thaw { pid: pid.0 }, None) {
            Ok(id) => self.movers.set_inbound(id),
            Err(error) => return log::warn!("cannot recover process {pid}: {error}"),
        }
        let node = self.tree.get(pid).and_then(Process::node);
        let node = node.map_or("its node".to_owned(), |node| node.to_string());
        let text = format!("has no connection to {node} and continues at home");
        if has_printed {
            tell_user(
                &self.tree,
                pid,
                &format!("process {pid} {text}; its terminal output may repeat"),
            );
        }
        Event::of(pid, Change::Warning(text)).report();
    }

    /// Tells the user, once for the job.
    pub(crate) fn on_unprotected(&mut self, pid: Pid, why: &str) {
        if !why.is_empty() && self.survivors.is_first_notice() {
            let text = format!("would not survive the loss of its node: {why}");
            tell_user(&self.tree, pid, &format!("process {pid} {text}"));
            Event::of(pid, Change::Warning(text)).report();
        }
    }
}

fn create_journal(pid: Pid) -> io::Result<File> {
    if limits::of(pid.0, limits::RLIMIT_FSIZE)?.0 != u64::MAX {
        return Err(io::Error::other("the file size is limited (ulimit -f)"));
    }
    let environment = std::fs::read(format!("/proc/{}/environ", procfs::living(pid.0)))?;
    let mut variables = environment.split(|byte| *byte == 0);
    let chosen = variables.find_map(|it| str::from_utf8(it.strip_prefix(b"FREEZE_DIR=")?).ok());
    let directory = chosen.filter(|it| it.starts_with('/')).unwrap_or(DIRECTORY);
    nameless::as_user(procfs::status(pid.0)?.uid, || {
        nameless::create(directory.as_ref())
    })
    .map_err(|error| io::Error::other(format!("{directory}: {error}")))
}
