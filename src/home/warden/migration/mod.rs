//! Movers, the queues in front of them, and the rules for whether a process can migrate.
//!
//! A process has one tracer at a time. It is *held* while a mover works on it or its deputy is being
//! woken; requests and returns wait until then. Nothing here is inherited on fork. A mover lasts for
//! one migration, freeze or checkpoint, and spans an exec only for a remote start.

pub mod admission;
mod interrupt;
mod rollback;
pub mod yama;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

pub use self::interrupt::Interruption;
pub(super) use self::rollback::resume_wait;
use crate::home::mover::freeze_guest::FreezeJob;
use crate::home::mover::recovery::RecoveryJob;
use crate::home::mover::roles::{FromMoverExt, MAX_MESSAGE_LEN};
use crate::home::mover::{FromMover, Job, OutJob};
use crate::home::warden::link::read_once;
use crate::sys::ids::Pid;
use crate::sys::looks::Looking;
use crate::sys::{process, procfs, spawn, tracked};
use crate::wire::control::{ON_ITS_WAY, Outcome};
use crate::wire::extension::Incoming;
use crate::wire::frame::{FrameBuffer, write_frame};

/// The limit on concurrent departures, which share the same CPUs and link.
const MAX_DEPARTURES: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct MoverId(pub u64);

/// A destination, and the migration count of the process before it left.
#[derive(Clone, Copy)]
pub struct Departure {
    pub node: Ipv4Addr,
    pub nmigs: u32,
}

#[derive(Clone, Copy)]
pub enum Task {
    Outbound(Departure),
    /// A recovery on another node, which is not the subject of any request.
    Recovery(Departure),
    /// A freeze, thaw or checkpoint.
    Local,
    /// A return that ends in a freeze file.
    FreezeGuest {
        is_evicted: bool,
    },
    /// A return or restart. Also any mover that only sends remaining pages.
    Inbound,
}

pub struct Mover {
    stream: UnixStream,
    buffer: FrameBuffer,
    child: std::process::Child,
    pid: Pid,
    /// Further processes that it checkpoints or restarts.
    others: Vec<Pid>,
    task: Task,
    succeeded: Option<bool>,
    /// The mover scans for dirty pages while the warden stores syscall results.
    _scan: Looking,
}

pub(crate) type Received = Incoming<FromMover, FromMoverExt>;

impl Mover {
    fn next_message(&mut self) -> io::Result<Option<Received>> {
        let frame = self.buffer.take()?;
        Ok(frame.map(|it| Received::decode(&it.payload)).transpose()?)
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    pub fn own_pid(&self) -> Pid {
        Pid(self.child.id() as i32)
    }

    pub fn others(&self) -> &[Pid] {
        &self.others
    }

    /// `None` until it has released the process and reported.
    pub fn succeeded(&self) -> Option<bool> {
        self.succeeded
    }

    pub fn is_local(&self) -> bool {
        matches!(self.task, Task::Local)
    }

    pub(crate) fn is_freezing_guest(&self) -> bool {
        matches!(self.task, Task::FreezeGuest { .. }) && self.succeeded.is_none()
    }

    pub(crate) fn is_recovering(&self) -> bool {
        matches!(self.task, Task::Recovery(_)) && self.succeeded.is_none()
    }

    /// It has handed the process over to another node, and only has to exit.
    pub(crate) fn has_departed(&self) -> bool {
        matches!(self.task, Task::Outbound(_)) && self.succeeded == Some(true)
    }

    pub fn is_working_locally(&self) -> bool {
        self.is_local() && self.succeeded.is_none()
    }

    /// Where it is taking the process, until it has reported.
    pub fn departure(&self) -> Option<Departure> {
        match (self.task, self.succeeded) {
            (Task::Outbound(departure), None) => Some(departure),
            _ => None,
        }
    }

    pub fn fd(&self) -> RawFd {
        self.stream.as_raw_fd()
    }
}

#[derive(Default)]
pub struct Movers {
    running: HashMap<MoverId, Mover>,
    interruptions: HashMap<u64, Interruption>,
    departures: VecDeque<Pid>,
    /// Connections of returning processes that are still held.
    returns: Vec<(Pid, OwnedFd)>,
}

impl Movers {
    pub fn spawn(
        &mut self,
        id: MoverId,
        pid: Pid,
        job: &Job,
        fd: Option<OwnedFd>,
    ) -> io::Result<()> {
        let task = match *job {
            Job::Out(OutJob { node, nmigs, .. }) => Task::Outbound(Departure { node, nmigs }),
            Job::Back { .. } | Job::Restart { .. } | Job::Follow { .. } => Task::Inbound,
            Job::Freeze(..) | Job::Thaw { .. } | Job::Save(..) | Job::SaveTree(..) => Task::Local,
        };
        let text = ron::to_string(job).map_err(io::Error::other)?;
        let mover = self.start(id, (pid, task), &[&text], fd)?;
        if let Job::SaveTree(.., others) = job {
            mover.others = others.iter().map(|other| Pid(other.pid)).collect();
        }
        // A post-copy mover never holds the process and reports nothing.
        mover.succeeded = matches!(job, Job::Follow { .. }).then_some(true);
        Ok(())
    }

    pub(crate) fn spawn_recovery(&mut self, id: MoverId, job: &RecoveryJob) -> io::Result<()> {
        let OutJob {
            pid, node, nmigs, ..
        } = job.process;
        let task = match job.is_at_home {
            true => Task::Inbound,
            false => Task::Recovery(Departure { node, nmigs }),
        };
        let text = ron::to_string(job).map_err(io::Error::other)?;
        self.start(id, (Pid(pid), task), &[RecoveryJob::ARGUMENT, &text], None)
            .map(drop)
    }

    pub(crate) fn spawn_freeze(
        &mut self,
        id: MoverId,
        job: &FreezeJob,
        is_evicted: bool,
        connection: OwnedFd,
    ) -> io::Result<()> {
        let text = ron::to_string(job).map_err(io::Error::other)?;
        let args = [FreezeJob::ARGUMENT, &text];
        self.start(
            id,
            (Pid(job.pid), Task::FreezeGuest { is_evicted }),
            &args,
            Some(connection),
        )
        .map(drop)
    }

    fn start(
        &mut self,
        id: MoverId,
        (pid, task): (Pid, Task),
        args: &[&str],
        fd: Option<OwnedFd>,
    ) -> io::Result<&mut Mover> {
        let (stream, theirs) = UnixStream::pair()?;
        stream.set_nonblocking(true)?;
        let mut fds = vec![OwnedFd::from(theirs)];
        fds.extend(fd);
        let _scan = Looking::begin();
        let mover = Mover {
            child: spawn::same_binary("mos-mover", args, fds)?,
            stream,
            buffer: FrameBuffer::new(MAX_MESSAGE_LEN),
            pid,
            others: Vec::new(),
            task,
            succeeded: None,
            _scan,
        };
        Ok(self.running.entry(id).or_insert(mover))
    }

    pub fn get(&self, id: MoverId) -> Option<&Mover> {
        self.running.get(&id)
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (MoverId, &Mover)> {
        self.running.iter().map(|(id, mover)| (*id, mover))
    }

    pub fn select(&self, test: impl Fn(&Mover) -> bool) -> Vec<MoverId> {
        let found = self.iter().filter(|(_, mover)| test(mover));
        found.map(|(id, _)| id).collect()
    }

    /// Returns the mover's process, its new messages, and whether it is still connected.
    pub(crate) fn receive(&mut self, id: MoverId) -> Option<(Pid, Vec<Received>, bool)> {
        let mover = self.running.get_mut(&id)?;
        let open = read_once(&mut mover.stream, &mut mover.buffer).unwrap_or(false);
        let mut messages = Vec::new();
        loop {
            match mover.next_message() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => return Some((mover.pid, messages, open)),
                Err(error) => {
                    log::warn!("mover of {}: {error}", mover.pid);
                    return Some((mover.pid, messages, false));
                }
            }
        }
    }

    pub fn send(&mut self, id: MoverId, message: &impl serde::Serialize) {
        if let Some(mover) = self.running.get_mut(&id)
            && let Err(error) = write_frame(&mut mover.stream, message)
        {
            log::debug!("the mover of {} is gone: {error}", mover.pid);
        }
    }

    /// Records that a mover also holds `pid`.
    pub fn extend(&mut self, id: MoverId, pid: Pid) {
        if let Some(mover) = self.running.get_mut(&id).filter(|mover| mover.pid != pid) {
            mover.others.push(pid);
        }
    }

    /// From now on, the mover holds only its own process.
    pub(crate) fn release_others(&mut self, id: MoverId) {
        if let Some(mover) = self.running.get_mut(&id) {
            mover.others.clear();
        }
    }

    pub fn on_result(&mut self, id: MoverId, outcome: &Outcome) -> Option<Task> {
        let mover = self.running.get_mut(&id)?;
        mover.succeeded = Some(outcome.is_done());
        Some(mover.task)
    }

    /// Kills one mover that is taking `pid` away, if there is any.
    pub fn kill_outbound(&mut self, pid: Pid) -> Option<MoverId> {
        let mut all = self.running.iter_mut();
        let (id, mover) = all.find(|(_, mover)| mover.pid == pid && mover.departure().is_some())?;
        // It may have exited.
        let _ = mover.child.kill();
        Some(*id)
    }

    pub fn reap(&mut self, id: MoverId) -> Option<Mover> {
        let mut mover = self.running.remove(&id)?;
        if let Err(error) = mover.child.wait() {
            log::warn!("mover of {}: {error}", mover.pid);
        }
        Some(mover)
    }

    pub fn reap_all(&mut self) -> io::Result<()> {
        for (_, mut mover) in self.running.drain() {
            // It may be waiting for a reply.
            drop(mover.stream);
            mover.child.wait()?;
        }
        Ok(())
    }

    pub fn of(&self, pid: Pid) -> impl Iterator<Item = &Mover> {
        let all = self.running.values();
        all.filter(move |mover| mover.pid == pid || mover.others.contains(&pid))
    }

    pub fn has(&self, pid: Pid) -> bool {
        self.of(pid).next().is_some()
    }

    pub fn departure(&self, pid: Pid) -> Option<Departure> {
        self.of(pid).find_map(Mover::departure)
    }

    pub fn holds(&self, pid: Pid) -> bool {
        self.is_waking(pid) || self.of(pid).any(|mover| mover.succeeded.is_none())
    }

    /// Like [`Movers::holds`], but true until the mover has exited.
    pub fn may_trace(&self, pid: Pid) -> bool {
        self.is_waking(pid) || self.has(pid)
    }

    /// Whether an outbound mover of `pid` is attached to thread `tid`.
    pub fn is_attached(&self, pid: Pid, tid: Pid) -> bool {
        let tracer = Pid(procfs::status(tid.0).map_or(0, |status| status.tracer));
        self.of(pid)
            .any(|mover| mover.departure().is_some() && mover.own_pid() == tracer)
    }

    /// A tracer other than the warden and its movers, such as a debugger.
    pub fn foreign_tracer(&self, pid: Pid) -> Option<Pid> {
        let tracer = Pid(tracked::tracer(pid.0)?);
        let ours =
            tracer.0 == process::pid() || self.of(pid).any(|mover| mover.own_pid() == tracer);
        (!ours).then_some(tracer)
    }

    /// Describes the progress of a long migration.
    pub fn progress(&self, pid: Pid) -> Option<String> {
        const MIN_BYTES: u64 = 10_000_000;
        let mut all = self.running.values();
        let mover = all.find(|mover| mover.pid == pid && mover.succeeded.is_none())?;
        let (received, sent) = tracked::carried(mover.own_pid().0).ok()?;
        let bytes = mover.departure().map_or(received, |_| sent);
        (bytes >= MIN_BYTES).then(|| format!("{ON_ITS_WAY}, {} MB so far", bytes / 1_000_000))
    }

    pub fn is_saturated(&self) -> bool {
        let sends = |it: &&Mover| it.departure().is_some() || it.is_recovering();
        self.running.values().filter(sends).count() >= MAX_DEPARTURES
    }

    pub fn queued_departures(&self) -> &VecDeque<Pid> {
        &self.departures
    }

    pub fn queue_departure(&mut self, pid: Pid) {
        if !self.departures.contains(&pid) {
            self.departures.push_back(pid);
        }
    }

    pub fn next_departure(&mut self) -> Option<Pid> {
        (!self.is_saturated()).then(|| self.departures.pop_front())?
    }

    pub fn queue_return(&mut self, pid: Pid, connection: OwnedFd) {
        self.returns.push((pid, connection));
    }

    pub fn next_return(&mut self, pid: Pid) -> Option<OwnedFd> {
        let at = self.returns.iter().position(|queued| queued.0 == pid)?;
        (!self.holds(pid)).then(|| self.returns.remove(at).1)
    }
}
