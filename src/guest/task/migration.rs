//! The state of a guest's next migration, and stopping its threads for it.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Instant;

use crate::guest::control::MigrationRequest;
use crate::guest::task::thread::Thread;
use crate::guest::task::{Task, ThreadIndex};
use crate::migrate::source::Rest;
use crate::sys::poll::Source;
use crate::wire::control::{Outcome, Target};
use crate::wire::ctl::FromHost;
use crate::wire::refusal::Refusal;

/// A thread that sends memory while the guest runs.
pub struct PreCopy {
    pub request: MigrationRequest,
    pub conn: TcpStream,
    pub thread: JoinHandle<Result<(), Refusal>>,
    /// The thread sends a byte to have new VMAs tracked, awaits another, and closes this on exit.
    pub socket: UnixStream,
    pub source: Source,
}

impl PreCopy {
    fn abort(self) {
        let _ = self.conn.shutdown(Shutdown::Both);
        let _ = self.join();
    }

    pub fn join(self) -> Result<TcpStream, Refusal> {
        drop(self.socket);
        let failed = |_| Refusal::lasting("its memory could not be sent");
        self.thread.join().map_err(failed)?.map(|()| self.conn)
    }
}

#[derive(Default)]
pub struct Migration {
    has_return_failed: bool,
    /// Home has accepted a return, and so may have a part of the image.
    is_return_accepted: bool,
    pre_copy: Option<PreCopy>,
    /// The connection of a completed pre-copy.
    pre_copied: Option<TcpStream>,
    /// The request for which the threads are stopping, and since when. It supersedes `pre_copy`.
    stopping: Option<(MigrationRequest, Instant)>,
    postponed: Option<MigrationRequest>,
    destination: Option<Ipv4Addr>,
    /// Memory that follows the process after the handover.
    post_copy: Option<Rest>,
    is_evicted: bool,
}

impl Migration {
    pub(crate) fn on_return_accepted(&mut self) {
        self.is_return_accepted = true;
    }

    pub(crate) fn take_return_accepted(&mut self) -> bool {
        std::mem::take(&mut self.is_return_accepted)
    }

    pub(crate) fn on_return_failed(&mut self) {
        self.has_return_failed = true;
    }

    pub(super) fn has_return_failed(&self) -> bool {
        self.has_return_failed
    }

    pub(super) fn on_fork(&self) -> Migration {
        Migration {
            is_evicted: self.is_evicted,
            ..Migration::default()
        }
    }

    /// The new program still migrates, but the memory sent so far is useless.
    pub(super) fn on_exec(&mut self) -> Migration {
        if let Some(pre_copy) = &self.pre_copy
            && !self.is_leaving()
        {
            self.stop(pre_copy.request);
        }
        self.take_pre_copied();
        std::mem::take(self)
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.stopping.is_some()
    }

    pub fn has_begun(&self) -> bool {
        self.is_leaving() || self.pre_copy.is_some()
    }

    /// Whether the destination has, or is receiving, pages that only the dirty bits can invalidate.
    pub(crate) fn uses_dirty_bits(&self) -> bool {
        self.pre_copy.is_some() || self.pre_copied.is_some()
    }

    /// Whether no migration is in progress or postponed.
    pub fn is_idle(&self) -> bool {
        !self.has_begun() && !self.has_postponed()
    }

    pub fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    pub fn postpone(&mut self, request: MigrationRequest) {
        self.postponed = Some(request);
    }

    pub fn take_postponed(&mut self) -> Option<MigrationRequest> {
        self.postponed.take()
    }

    pub fn evict(&mut self) {
        self.is_evicted = true;
    }

    pub fn is_evicted(&self) -> bool {
        self.is_evicted
    }

    pub fn pre_copy(&self) -> Option<&PreCopy> {
        self.pre_copy.as_ref()
    }

    pub fn begin_pre_copy(&mut self, pre_copy: PreCopy) {
        self.pre_copy = Some(pre_copy);
    }

    /// Takes the pre-copy, or aborts it if it was superseded.
    pub fn take_pre_copy(&mut self) -> Option<PreCopy> {
        let pre_copy = self.pre_copy.take()?;
        if self.is_leaving() {
            pre_copy.abort();
            return None;
        }
        Some(pre_copy)
    }

    pub fn set_pre_copied(&mut self, conn: TcpStream) {
        self.pre_copied = Some(conn);
    }

    /// Takes the connection of a completed pre-copy, and aborts an incomplete one.
    pub fn take_pre_copied(&mut self) -> Option<TcpStream> {
        if let Some(pre_copy) = self.pre_copy.take() {
            pre_copy.abort();
        }
        self.pre_copied.take()
    }

    pub(super) fn stop(&mut self, request: MigrationRequest) {
        let previous = self.stopping.replace((request, Instant::now()));
        if previous.is_some_and(|(previous, _)| previous.to != request.to) {
            self.pre_copied = None;
        }
    }

    pub fn stopping_since(&self) -> Option<Instant> {
        self.stopping.map(|(_, since)| since)
    }

    pub fn set_post_copy(&mut self, rest: Rest) {
        self.post_copy = Some(rest);
    }

    pub fn take_post_copy(&mut self) -> Option<Rest> {
        self.post_copy.take()
    }

    pub fn cancel(&mut self) {
        self.stopping = None;
    }

    pub fn complete(&mut self, destination: Ipv4Addr) {
        self.destination = Some(destination);
    }

    /// Where the guest has migrated.
    pub fn destination(&self) -> Option<Ipv4Addr> {
        self.destination
    }
}

impl Task {
    pub fn node_of(&self, target: Target) -> Ipv4Addr {
        match target {
            Target::Node(node) => node,
            _ => self.home().node,
        }
    }

    /// Whether the process would run natively. With mailboxes it can have a host on its home node.
    pub fn is_return_home(&self, target: Target) -> bool {
        let is_hosted = matches!(target, Target::Node(_)) && self.fds.mail_fds().next().is_some();
        self.node_of(target) == self.home().node && !is_hosted
    }

    /// Forces the process home. `why` is shown by mosps.
    pub fn force_home(&mut self, why: &str) -> io::Result<()> {
        self.report_return(why);
        self.stop_for(MigrationRequest::HOME)
    }

    /// Like [`Task::force_home`], but the process stays if home has no room for it.
    pub(crate) fn try_return(&mut self, why: &str) -> io::Result<()> {
        self.report_return(why);
        self.stop_for(MigrationRequest::TRY_HOME)
    }

    pub(super) fn report_return(&self, why: &str) {
        let (pid, why) = (self.home().pid, why.to_owned());
        log::debug!("process {pid} goes home: {why}");
        self.control().send(&FromHost::Returns { pid, why });
    }

    /// Like [`Task::report_outcome`], for a migration that was attempted. Monitors count these.
    pub fn report_attempt(&self, request: &MigrationRequest, outcome: Outcome) {
        let attempt = FromHost::Migrated {
            pid: self.home().pid,
            from: self.host().node(),
            to: self.node_of(request.to),
            outcome: outcome.clone(),
        };
        self.control().send(&attempt);
        self.report_outcome(request, outcome);
    }

    pub fn report_outcome(&self, request: &MigrationRequest, outcome: Outcome) {
        if let Outcome::Stayed(why) = &outcome {
            log::info!("process {} not migrated: {why}", self.home_pid());
        }
        self.control().report(request, outcome);
    }

    /// Starts to stop all threads; see [`Task::ready_to_leave`].
    pub fn stop_for(&mut self, request: MigrationRequest) -> io::Result<()> {
        self.migration.stop(request);
        self.stop_threads(None)
    }

    pub(super) fn stop_threads(&mut self, except: Option<ThreadIndex>) -> io::Result<()> {
        for index in self.thread_indices().filter(|index| Some(*index) != except) {
            let thread = &mut self.threads[index.0];
            if let Some(sent) = thread.forwarded_mut() {
                // The thread's timer has the deputy interrupted.
                sent.progress.migrating = true;
            } else if thread.is_running() && thread.grace.is_none() {
                thread.interrupt()?;
            } else {
                self.current(index).interrupt_wait()?;
            }
        }
        Ok(())
    }

    /// The request to carry out, once all threads are stopped and no interruption is outstanding
    /// that could hit the program at home.
    pub fn ready_to_leave(&self) -> Option<MigrationRequest> {
        let (request, _) = self.migration.stopping?;
        let is_ready = |thread: &Thread| {
            thread.in_ptrace_stop && thread.interruptions == 0 && !thread.is_in_vfork()
        };
        (!self.has_ended() && self.threads.iter().all(is_ready)).then_some(request)
    }
}
