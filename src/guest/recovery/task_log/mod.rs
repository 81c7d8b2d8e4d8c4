//! Logs the requests of a pool's worker between recovery points, and replays them after a loss.
//!
//! The log is *open* while a replay from the last point could reach the present state, or could notice
//! that it does not: each effect since then is in the log, and each input has a digest. Anything else
//! closes it until the next point. A replay has no effect, and ends the process if it diverges.
//!
//! A child and a new program start without a log. So does the next host, except after a recovery.

mod busy_pipes;
mod fds;
mod home_copy;
mod input_set;
mod inputs;
mod outputs;
mod recording;
mod replay;
mod replaying;
mod requests;
mod threads;

use std::collections::{HashMap, HashSet};
use std::io;
use std::time::Instant;

use self::busy_pipes::BusyPipes;
use self::inputs::{Digests, HashAllowance, Input, Inputs, Lookup};
use self::recording::Recording;
pub use self::recording::is_recorded;
use self::replay::{Divergence, Replay};
use super::Protection;
use super::classify::{self, Need};
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::shm::Use;
use crate::guest::task::{Current, Forwarded, Medium, Task, Thread};
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::regs::is_to_repeat;
use crate::syscall::queue::{self, is_queue_call};
use crate::syscall::table;
use crate::syscall::traces::{self, Trace};

#[derive(Default)]
pub(super) struct TaskLog {
    is_open: bool,
    /// It has used a queue of the Python hook or a busy pipe, has shared memory, as the queues' locks
    /// are, has logged an output, or has been renewed or recovered. Any other process gets an entry only as a last
    /// resort, and few of its inputs are worth their digests.
    expects_entries: bool,
    inputs: Inputs,
    /// The syscall of each thread whose reply is an input.
    awaited: HashMap<Pid, (u64, Lookup)>,
    allowance: HashAllowance,
    /// The threads that the last point has, if a recovery can remove all others. A new thread could
    /// take the place of one of those that has ended.
    old_threads: Option<HashSet<Pid>>,
    /// The fds that only the pool's library uses. Nothing depends on when a worker reads or closes them.
    library_fds: HashSet<Fd>,
    /// The pipes that the worker has created.
    pipes: HashSet<Fd>,
    busy_pipes: BusyPipes,
    /// The pipes and epoll instances that it has created since the point. The undo list closes them.
    new_fds: HashSet<Fd>,
    /// The ID of the last syscall other than a queue request that is to be logged.
    candidate: Option<u64>,
    /// The ID of a short write to any other fd, until it has an entry or a point. It is logged only
    /// if it can be neither undone nor given a point.
    output: Option<u64>,
    /// The journal may hold pages for the last point, which the next one frees.
    may_have_home_copy: bool,
    recording: Recording,
    replay: Option<Replay>,
}

/// Ends a process whose replay has diverged. Returns the error with which its host is to stop.
fn give_up(current: &mut Current, why: Divergence) -> io::Error {
    rollback::abandon_replay(current, &why.to_string())
}

fn name_of(call: &Syscall) -> &'static str {
    table::find(call.nr).map_or("an unknown syscall", |row| row.name)
}

fn is_transfer(call: &Syscall) -> bool {
    matches!(call.nr, abi::SYS_READ | abi::SYS_WRITE)
}

fn is_pipe(task: &Task, fd: Fd) -> bool {
    let known = task.fds().get(fd);
    known.medium == Some(Medium::Stream) && !known.is_stream_socket
}

fn has_effect(call: &Syscall, need: &Need) -> bool {
    match need {
        Need::Nothing | Need::Open | Need::Point((0, 0)) => {
            call.is_exec() || matches!(call.nr, abi::SYS_EXIT | abi::SYS_EXIT_GROUP)
        }
        // It is classified before its request.
        Need::Log => !matches!(call.nr, abi::SYS_OPEN | abi::SYS_OPENAT),
        Need::Point(_) | Need::Home(_) | Need::Commit(_) | Need::Exit => true,
    }
}

impl TaskLog {
    fn is_loggable(&self, call: &Syscall) -> bool {
        is_queue_call(call.nr, &call.args)
            || [self.candidate, self.output].contains(&Some(call.id()))
    }

    pub fn close(&mut self) {
        (self.is_open, self.output) = (false, None);
    }

    /// A process that has lost its protection once may lack the credit for its next points too.
    pub fn on_renewal(&mut self) {
        self.expects_entries = true;
    }

    fn close_for(&mut self, task: &Task, cause: &str) {
        if self.is_open {
            log::debug!(target: "mos::recovery", "process {}: {cause} closes the task log", task.home_pid());
        }
        self.close();
    }

    fn is_in_use(&self) -> bool {
        self.is_open && self.expects_entries
    }

    pub fn on_point(&mut self, current: &mut Current, mode: Mode) -> io::Result<()> {
        self.open(current, mode);
        if std::mem::take(&mut self.may_have_home_copy) {
            home_copy::free(current)?;
        }
        self.recording.restart(current)
    }

    fn open(&mut self, task: &Task, mode: Mode) {
        // A recovery would deliver a pending signal at another moment, and private files bypass the gate.
        self.is_open = mode == Mode::Implied
            && !task.image().seat.private
            && !task.threads().iter().any(Thread::has_signals);
        self.expects_entries |= !task.forwarded_maps().is_empty();
        (self.inputs, self.new_fds, self.output) = Default::default();
        self.old_threads = (self.is_open).then(|| task.threads().iter().map(Thread::tid).collect());
    }

    /// Call on arrival, if the deputy has a journal. The log ends at the offset `end` of that.
    pub fn resume(
        &mut self,
        current: &mut Current,
        (journal, end): (Fd, u64),
        mode: Mode,
    ) -> io::Result<()> {
        self.may_have_home_copy = mode == Mode::Implied;
        let Some(resumption) = replay::resumption(current, journal)? else {
            return Ok(());
        };
        let (replay, len) = Replay::load(current, journal, end)?;
        self.recording = Recording::resumed(&replay, len);
        let has_results = replay.allowed_inputs().is_some();
        if replay.requests().next().is_some() {
            log::debug!(target: "mos::recovery", "process {}: replay of {} requests", current.home_pid(), replay.requests().count());
            current.begin_replay();
            self.replay = Some(replay);
        } else if mode == Mode::Requested {
            return Ok(());
        }
        // This host can afford no point before it has sent all the memory.
        self.expects_entries = true;
        current.on_point(resumption.needed_at_home, resumption.needs_pages);
        if has_results {
            current.on_logged_result();
        }
        self.open(current, mode);
        Ok(())
    }

    fn is_busy_pipe(&self, current: &Current, call: &Syscall) -> bool {
        is_transfer(call) && self.busy_pipes.has(call.fd()) && is_pipe(current, call.fd())
    }

    /// Whether a syscall concerns only the worker and its children, or a busy pipe, and the log has room for it.
    fn is_for_child(&self, current: &Current, call: &Syscall) -> bool {
        let Some(fds) = requests::fds_of(&current.memory(), call) else {
            return false;
        };
        if let Some(next) = self.replay.as_ref().and_then(|it| it.requests().next()) {
            return next.label.kind == requests::kind_of(call, &fds);
        }
        // A replay would repeat an earlier syscall on the fd, which may be closed by then.
        let is_own = |fd: &Fd| {
            (self.pipes.contains(fd)
                || self.library_fds.contains(fd)
                || self.is_busy_pipe(current, call))
                && !self.inputs.has_used(*fd)
        };
        fds.iter().all(is_own) && self.may_hold_syscall(current, &fds)
    }

    fn may_hold_syscall(&self, current: &Current, fds: &[Fd]) -> bool {
        !fds.iter().any(|fd| rollback::closes(current, *fd))
            && self.recording.has_room_for_syscall()
            && self.may_append(current)
    }

    /// Whether a recovery saves no reply to this request in flight, and can check what it tells.
    fn is_repeated(&self, sent: &Forwarded) -> bool {
        let call = &sent.call;
        let is_awaited = (self.awaited.get(&call.tid())).is_some_and(|(id, _)| *id == call.id());
        let is_no_input = matches!(Input::of(call), Input::None)
            && call.nr != abi::SYS_FUTEX
            && !is_queue_call(call.nr, &call.args);
        (is_awaited || is_no_input) && !classify::is_logged(sent)
    }

    /// A recovery would give the reply to another thread's request, or a signal, to the wrong task.
    fn may_append(&self, current: &Current) -> bool {
        let is_settled = |it: &Thread| {
            (it.has_idle_deputy() || it.forwarded().is_some_and(|it| self.is_repeated(it)))
                && !is_recorded(it)
                && !it.has_signals()
        };
        self.is_open
            && current.has_point()
            && current.threads().iter().all(is_settled)
            && !rollback::has_signals(current)
            && !current.was_woken()
            && !current.is_in_vfork()
            && !current.inbox().has_vfork_exited()
    }

    /// Whether a replay has an input that the process did not have before its next logged result.
    fn is_new_to_replay(&self, digests: &Digests) -> bool {
        let allowed = self.replay.as_ref().and_then(Replay::allowed_inputs);
        allowed.is_some_and(|set| !digests.values.iter().all(|it| set.has_digest(*it)))
    }

    fn on_input(&mut self, current: &mut Current, digests: Digests) -> io::Result<()> {
        if self.is_new_to_replay(&digests) {
            let name = match &digests.path[..] {
                [] => "an open file".into(),
                path => format!("{:?}", String::from_utf8_lossy(path)),
            };
            return Err(give_up(current, Divergence::Input(name)));
        }
        if (self.replay.as_ref().and_then(Replay::allowed_inputs)).is_none() {
            self.recording.add_inputs(&digests);
        }
        if self.replay.is_none() {
            self.allowance.spend(&digests);
        }
        Ok(())
    }

    /// The program has learned something that has no digest.
    fn on_unknown_input(&mut self, current: &mut Current, cause: &str) -> io::Result<()> {
        self.close_for(current, cause);
        match self.replay.as_ref().and_then(Replay::allowed_inputs) {
            Some(_) => Err(give_up(current, Divergence::Behaviour)),
            None => Ok(()),
        }
    }
}

impl Protection {
    /// Serves the calls of the hook that need no request. Returns whether a point would open the log.
    pub fn on_queue_call(&mut self, current: &Current, call: &Syscall) -> bool {
        let (log, declared) = (
            &mut self.task_log,
            queue::declared_fds(&call.args, &current.memory()),
        );
        log.library_fds.extend(declared.iter().copied().map(Fd));
        let is_new = !std::mem::replace(&mut log.expects_entries, true);
        is_new
            && !declared.is_empty()
            && !log.is_open
            && current.has_point()
            && self.mode() == Mode::Implied
    }

    /// What precedes a syscall if the log makes a difference. A worker may be too large for a point by
    /// the time that it runs a command, or that a library creates its threads.
    pub(super) fn classify_for_log(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Need>> {
        let log = &mut self.task_log;
        if self.schedule.since_point(Instant::now()) >= recording::BURST {
            log.busy_pipes.end_burst();
        }
        if matches!(traces::trace(call.nr, &call.args), Trace::Position(fd) if log.new_fds.contains(&Fd(fd)))
        {
            // It may block, and a point waits for the requests that the undo list reverses.
            return Ok(Some(Need::Log));
        }
        if current.has_point() && log.is_for_new_thread(current, call)? {
            return Ok(Some(Need::Nothing));
        }
        if !log.is_in_use() {
            return Ok(None);
        }
        if log.is_for_child(current, call) {
            log.candidate = Some(call.id());
            return Ok(Some(Need::Log));
        }
        if !classify::creates_private_fds(call.nr) {
            return Ok(None);
        }
        self.before_open(current)?;
        let is_undone = current.may_batch_opens() && !classify::may_allocate_fd(current);
        Ok(is_undone.then_some(Need::Nothing))
    }

    /// Call when a syscall has passed the gate, after any point that `need` asks for.
    pub fn after_gate(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        usage: Use,
        need: &Need,
    ) -> io::Result<()> {
        let log = &mut self.task_log;
        let is_unanswered = log
            .awaited
            .remove(&call.tid())
            .is_some_and(|(id, _)| id != call.id());
        if call.nr == abi::SYS_EXIT && !log.is_new_thread(call) {
            log.old_threads = None;
        }
        if !log.is_open && log.replay.is_none() {
            return Ok(());
        }
        if log.is_loggable(call) {
            return Ok(());
        } else if has_effect(call, need) {
            return self.before_unlogged_effect(current, call);
        }
        if call.nr == abi::SYS_CLOSE {
            log.inputs.before_close(call.fd());
        }
        match Input::of(call) {
            _ if is_unanswered || usage != Use::None => {
                log.on_unknown_input(current, name_of(call))
            }
            Input::None => Ok(()),
            Input::Unknown => log.on_unknown_input(current, name_of(call)),
            _ if !log.allowance.has_room(self.cpu, log.expects_entries) => {
                log.on_unknown_input(current, name_of(call))
            }
            Input::Mapping => match log.inputs.of_mapping(current, call)? {
                Some(digests) => log.on_input(current, digests),
                None => Ok(()),
            },
            Input::Reply(lookup) => {
                log.awaited.insert(call.tid(), (call.id(), lookup));
                Ok(())
            }
        }
    }

    /// Call before an effect that has a point of its own, or an output that may do without.
    pub fn before_unlogged_effect(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<()> {
        self.task_log.awaited.remove(&current.tid());
        self.task_log.close_for(current, name_of(call));
        match current.is_replaying() {
            true => Err(give_up(current, Divergence::Behaviour)),
            false => Ok(()),
        }
    }

    /// Call before a load from shared memory.
    pub fn before_load(&mut self, current: &mut Current) -> io::Result<()> {
        self.task_log.on_unknown_input(current, "shared memory")
    }

    /// Call before the program gets the result of a syscall.
    pub fn before_result(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) -> io::Result<()> {
        let awaited = self.task_log.awaited.remove(&call.tid());
        if self.is_output_for_log(call) {
            self.task_log.close_for(current, "a write without an entry");
        }
        if is_to_repeat(result) {
            return Ok(());
        }
        if result >= 0 {
            self.track_fds(current, call, result)?;
        }
        let log = &mut self.task_log;
        let Some((_, lookup)) = awaited.filter(|_| log.is_open || log.replay.is_some()) else {
            return Ok(());
        };
        let logged = log.replay.as_ref().and_then(Replay::allowed_inputs);
        match (log.inputs).of_reply(&current.memory(), (call, lookup), result, logged) {
            Ok(mut digests) => {
                if lookup.has_fd && log.is_new_to_replay(&digests) {
                    digests.name_open_file(current, call.fd())?;
                }
                log.on_input(current, digests)
            }
            Err(_) => log.on_unknown_input(current, name_of(call)),
        }
    }

    pub fn has_open_task_log(&self, task: &Task) -> bool {
        self.task_log.is_in_use() && task.has_point()
    }

    /// Whether the undo list has fds that the next host would take for files.
    pub fn has_new_private_fds(&self) -> bool {
        !self.task_log.new_fds.is_empty()
    }
}
