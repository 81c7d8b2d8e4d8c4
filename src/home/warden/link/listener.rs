//! Receives seccomp notifications, and records their IDs for the next warden. A notification can be received
//! only once, and its caller blocks until it is answered or killed. For kernels on which signals
//! interrupt it, see `callers`.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::home::warden::link::callers::Callers;
use crate::migrate::tracee;
use crate::sys::abi::{ENOENT, ERESTARTNOINTR};
use crate::sys::poll::{self, Interest};
use crate::sys::ptrace::{Now, Running, Stopped};
use crate::sys::seccomp::{Listener, Notification, Response, can_wait_killable};
use crate::sys::{abilities, turn};
use crate::syscall::usage;

/// IDs are sequential. The record is written every `AHEAD / 2` IDs, and recovery searches this far.
const AHEAD: u64 = 1024;
/// Exited threads are not removed, so the set is cleared at this size.
const MAX_LOCAL_THREADS: usize = 4096;
/// The size of the record: the lowest unanswered ID and the highest received one.
const RECORD: usize = 16;
/// How long a thread may take to stop. The whole job waits meanwhile.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Restarts the syscall transparently. The thread must have a stop pending.
pub const RESTART: Response = Response::Error(ERESTARTNOINTR as i32);
/// The answer to a request that has no result, as the kernel would give it for the request's path.
pub(crate) const NOT_FOUND: Response = Response::Error(ENOENT);

/// A listener with its own receiving thread. Until its notification is received, any signal makes a syscall
/// fail with `EINTR`, so receiving must not wait for the event loop.
pub struct Notifications {
    calls: Arc<Calls>,
    /// Has a byte for each notification that waits in the inbox.
    wakeup: PipeReader,
    waker: Option<PipeWriter>,
    /// Only on kernels without `WAIT_KILLABLE_RECV`.
    callers: Option<Mutex<Callers>>,
}

struct Calls {
    listener: Listener,
    /// Since Linux 6.11, receiving returns when the filter is unused, which saves a poll(2).
    ends_receiving: bool,
    record: File,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    waiting: VecDeque<io::Result<Notification>>,
    unanswered: BTreeSet<u64>,
    /// A thread that has a stop pending.
    stopping: Option<i32>,
    /// Threads without remote CPU time, whose queries for their own time continue at once.
    local_threads: HashSet<i32>,
    /// The highest recorded ID.
    recorded: Option<u64>,
}

impl Notifications {
    pub fn new(listener: OwnedFd, record: File) -> io::Result<Notifications> {
        let listener = Listener::from(listener);
        // Older kernels do not support this.
        let _ = listener.set_sync_wake_up();
        let (wakeup, waker) = io::pipe()?;
        let calls = Calls {
            listener,
            ends_receiving: abilities::is_at_least(6, 11),
            record,
            inbox: Mutex::default(),
        };
        Ok(Notifications {
            calls: Arc::new(calls),
            wakeup,
            waker: Some(waker),
            callers: (!can_wait_killable()).then(Mutex::default),
        })
    }

    /// Starts the thread. Syscalls that fail `concerns` continue at once.
    pub fn begin(
        &mut self,
        concerns: impl Fn(&Notification) -> bool + Send + 'static,
    ) -> io::Result<()> {
        let Some(waker) = self.waker.take() else {
            return Ok(());
        };
        let calls = Arc::clone(&self.calls);
        let thread = std::thread::Builder::new().name("calls".to_owned());
        let run = move || {
            turn::keep_first();
            calls.receive_all(&concerns, waker);
        };
        thread.spawn(run).map(drop)
    }

    /// Call when readable. Returns `None` if the notification has been answered or interrupted.
    pub fn recv(&mut self) -> io::Result<Option<Notification>> {
        self.wakeup.read_exact(&mut [0])?;
        let call = self.calls.inbox().waiting.pop_front().transpose()?;
        Ok(call.filter(|call| !self.was_interrupted(call)))
    }

    /// Whether a signal or a stop has cancelled the notification, which then needs no reply.
    pub fn was_interrupted(&self, call: &Notification) -> bool {
        let is_gone =
            self.callers.is_some() && matches!(self.calls.listener.is_awaited(call.id), Ok(false));
        if is_gone {
            self.calls.inbox().unanswered.remove(&call.id);
        }
        is_gone
    }

    /// Must precede a request that is slow or has side effects. If the result
    /// is `None`, the request must be ignored. Otherwise the reply must not be `Continue`.
    #[must_use]
    pub fn hold(&self, call: &Notification, name: &str, mode: u32, value: u64) -> Option<()> {
        if let Some(mut callers) = self.callers()
            && !callers.hold(&self.calls.listener, call, (name.to_owned(), mode, value))
        {
            self.calls.inbox().unanswered.remove(&call.id);
            return None;
        }
        Some(())
    }

    /// Returns false if the response still has to be sent.
    pub(super) fn respond_by_ptrace(&self, call: &Notification, response: Response) -> bool {
        let respond =
            |mut it: MutexGuard<'_, Callers>| it.respond(&self.calls.listener, call, response);
        let is_done = self.callers().is_some_and(respond);
        if is_done {
            self.calls.inbox().unanswered.remove(&call.id);
        }
        is_done
    }

    /// Call after `SIGCHLD`.
    pub fn reap_callers(&self) {
        if let Some(mut callers) = self.callers() {
            callers.reap();
        }
    }

    fn callers(&self) -> Option<MutexGuard<'_, Callers>> {
        let callers = self.callers.as_ref()?;
        Some(callers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Like `Running::stop`, but restarts the thread's notified syscalls, which would block the stop. Times
    /// out at `deadline`, because a vfork parent may be waiting indirectly for the warden.
    pub fn stop(&self, thread: Running, deadline: Instant) -> io::Result<Now> {
        // Interrupt first: without a pending stop, the syscall would fail instead of restarting.
        thread.interrupt()?;
        self.calls.restart_calls_of(thread.pid());
        let status = tracee::wait_until(thread.pid(), deadline);
        self.calls.inbox().stopping = None;
        match status? {
            Some(status) => Ok(thread.after(status)),
            None => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Calls [`Self::stop`] until no signal precedes the stop. Returns `None` if the thread has exited.
    pub(crate) fn stop_past_signals(&self, thread: Running) -> io::Result<Option<Stopped>> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        thread.stop_past_signals_by(|thread| self.stop(thread, deadline))
    }

    /// Answers an open(2) with a file that another thread creates. On failure the syscall continues.
    pub fn open_later(&self, id: u64, make: impl FnOnce() -> io::Result<File> + Send + 'static) {
        let calls = Arc::clone(&self.calls);
        let answer = move |file: io::Result<File>| {
            let fd = file.and_then(|file| calls.add_fd(id, file.as_fd()));
            let response = fd.map_or(Response::Continue, |fd| Response::Value(fd.into()));
            // The caller may be gone.
            let _ = calls.answer(&mut calls.inbox(), id, response);
        };
        let thread = std::thread::Builder::new().name("opens".to_owned());
        if let Err(error) = thread.spawn(move || answer(make())) {
            log::warn!("cannot open a file: {error}");
        }
    }

    /// As `Listener::send`.
    pub fn send(&self, id: u64, response: Response) -> io::Result<bool> {
        self.calls.answer(&mut self.calls.inbox(), id, response)
    }

    /// Lets `tid` query its own CPU time without the event loop.
    pub fn mark_local_thread(&self, tid: i32) {
        let mut inbox = self.calls.inbox();
        if inbox.local_threads.len() == MAX_LOCAL_THREADS {
            inbox.local_threads.clear();
        }
        inbox.local_threads.insert(tid);
    }

    /// Call when any process may have remote CPU time.
    pub fn clear_local_threads(&self) {
        self.calls.inbox().local_threads.clear();
    }

    /// As `Listener::add_fd`, for a call that is then answered with the new fd.
    pub fn add_fd(&self, id: u64, fd: BorrowedFd<'_>) -> io::Result<i32> {
        let restarted = |tid| self.calls.take_call_of(tid);
        self.callers()
            .and_then(|mut it| it.add_fd(&self.calls.listener, id, fd, &restarted))
            .unwrap_or_else(|| self.calls.add_fd(id, fd))
    }

    /// Installs `fd` as `at` with close-on-exec, and replies. On failure the syscall stays blocked.
    pub fn answer_at(&self, id: u64, fd: BorrowedFd<'_>, at: i32) -> io::Result<()> {
        let mut inbox = self.calls.inbox();
        let at = Some(at as u32);
        self.calls.listener.add_fd(id, fd, at, true, true)?;
        inbox.unanswered.remove(&id);
        Ok(())
    }

    /// Continues the syscalls that a previous warden has left unanswered.
    pub fn release_all(&self) -> io::Result<()> {
        let mut record = [0; RECORD];
        if self.calls.record.metadata()?.len() < RECORD as u64 {
            return Ok(());
        }
        self.calls.record.read_exact_at(&mut record, 0)?;
        for id in numbers(record) {
            // This fails for IDs that are already answered or not yet received.
            if let Ok(true) = self.calls.listener.send(id, Response::Continue) {
                log::info!("resumed a syscall left pending by the previous warden");
            }
        }
        Ok(())
    }
}

/// Readable when a notification is queued. Hangs up when no process uses the filter.
impl AsRawFd for Notifications {
    fn as_raw_fd(&self) -> RawFd {
        self.wakeup.as_raw_fd()
    }
}

impl Calls {
    /// Receives until no process uses the filter, or the event loop has ended.
    fn receive_all(&self, concerns: &dyn Fn(&Notification) -> bool, mut waker: PipeWriter) {
        loop {
            let received = self.receive(concerns);
            let last = received.is_err();
            match received {
                Ok(Some(true)) => {}
                Ok(Some(false)) => continue,
                Ok(None) => return,
                Err(error) => self.inbox().waiting.push_back(Err(error)),
            }
            if waker.write_all(&[0]).is_err() || last {
                return;
            }
        }
    }

    /// Returns whether a notification was queued, or `None` if no more can arrive.
    fn receive(&self, concerns: &dyn Fn(&Notification) -> bool) -> io::Result<Option<bool>> {
        let look = |timeout| {
            let listener = (self.listener.as_raw_fd(), Interest::Read);
            Ok::<_, io::Error>(poll::wait_events(&[listener], timeout)?[0])
        };
        if !self.ends_receiving {
            let ready = look(None)?;
            if !ready.readable {
                return Ok((!ready.hung_up).then_some(false));
            }
        }
        let Some(notification) = self.listener.recv()? else {
            return Ok((!look(Some(Duration::ZERO))?.hung_up).then_some(false));
        };
        let id = notification.id;
        self.put_on_record(id)?;
        if self.try_fast_path(&notification)? {
            return Ok(Some(false));
        }
        let concerned = concerns(&notification);
        let mut inbox = self.inbox();
        if !concerned {
            self.answer(&mut inbox, id, Response::Continue)?;
        } else if inbox.stopping == Some(notification.pid) {
            self.answer(&mut inbox, id, RESTART)?;
        } else {
            inbox.waiting.push_back(Ok(notification));
            return Ok(Some(true));
        }
        Ok(Some(false))
    }

    /// Continues a CPU time query whose native result is correct. These can be frequent.
    fn try_fast_path(&self, notification: &Notification) -> io::Result<bool> {
        let mut inbox = self.inbox();
        let known = usage::is_own(notification.nr as u64, &notification.args)
            && inbox.local_threads.contains(&notification.pid)
            && inbox.stopping != Some(notification.pid);
        if known {
            self.answer(&mut inbox, notification.id, Response::Continue)?;
        }
        Ok(known)
    }

    fn put_on_record(&self, id: u64) -> io::Result<()> {
        let mut inbox = self.inbox();
        inbox.unanswered.insert(id);
        if inbox
            .recorded
            .is_some_and(|last| id.wrapping_sub(last) < AHEAD / 2)
        {
            return Ok(());
        }
        inbox.recorded = Some(id);
        let lowest = inbox.unanswered.first().copied().unwrap_or(id);
        self.record.write_all_at(&encode(lowest, id), 0)
    }

    /// Applies to queued and future syscalls.
    fn restart_calls_of(&self, tid: i32) {
        let mut inbox = self.inbox();
        inbox.stopping = Some(tid);
        let is_its = |call: &io::Result<Notification>| matches!(call, Ok(call) if call.pid == tid);
        let (its, others) = inbox.waiting.drain(..).partition(is_its);
        inbox.waiting = others;
        let its: VecDeque<_> = its;
        for call in its.into_iter().flatten() {
            if let Err(error) = self.answer(&mut inbox, call.id, RESTART) {
                log::debug!("cannot restart a syscall of thread {tid}: {error}");
            }
        }
    }

    /// Removes a queued syscall of `tid`, and returns its ID.
    fn take_call_of(&self, tid: i32) -> Option<u64> {
        let mut inbox = self.inbox();
        let is_its = |call: &io::Result<Notification>| matches!(call, Ok(call) if call.pid == tid);
        let index = inbox.waiting.iter().position(is_its)?;
        let id = inbox.waiting.remove(index)?.ok()?.id;
        inbox.unanswered.remove(&id);
        Some(id)
    }

    /// If a signal could interrupt the caller and leak the fd, this also sends the reply.
    fn add_fd(&self, id: u64, fd: BorrowedFd<'_>) -> io::Result<i32> {
        let replies = !can_wait_killable();
        let added = self.listener.add_fd(id, fd, None, false, replies)?;
        if replies {
            self.inbox().unanswered.remove(&id);
        }
        Ok(added)
    }

    /// The ID is removed last, because the warden may be killed in between.
    fn answer(&self, inbox: &mut Inbox, id: u64, response: Response) -> io::Result<bool> {
        if !can_wait_killable() && !inbox.unanswered.contains(&id) {
            return Ok(false);
        }
        let sent = self.listener.send(id, response);
        inbox.unanswered.remove(&id);
        sent
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn encode(lowest: u64, highest: u64) -> [u8; RECORD] {
    let mut record = [0; RECORD];
    record[..8].copy_from_slice(&lowest.to_le_bytes());
    record[8..].copy_from_slice(&highest.to_le_bytes());
    record
}

/// The IDs that may be unanswered.
fn numbers(record: [u8; RECORD]) -> std::ops::RangeInclusive<u64> {
    let number = |at: usize| {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&record[at..at + 8]);
        u64::from_le_bytes(bytes)
    };
    number(0)..=number(8).saturating_add(AHEAD)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::sys::abi::{SYS_GETPID, SYS_OPEN, SYS_OPENAT};
    use crate::sys::seccomp::{self, Rule, Verdict};
    use crate::sys::{process, unix};

    /// A thread that makes a notified open(2) and getpid(2), and returns their results.
    fn caller() -> (Listener, std::thread::JoinHandle<(bool, u32)>) {
        let (give, take) = mpsc::sync_channel(0);
        let notified = |nr| Rule {
            nr,
            tests: vec![],
            verdict: Verdict::Notify,
        };
        let thread = std::thread::spawn(move || {
            process::set_no_new_privs().unwrap();
            let rules = [SYS_OPEN, SYS_OPENAT, SYS_GETPID].map(notified);
            let program = seccomp::program(&rules, Verdict::Allow, Verdict::Allow);
            give.send(seccomp::install(&program).unwrap()).unwrap();
            (File::open("/dev/null").is_ok(), std::process::id())
        });
        (take.recv().unwrap(), thread)
    }

    #[test]
    fn only_calls_that_concern_the_warden_wait_for_it() {
        let (listener, caller) = caller();
        let mut calls =
            Notifications::new(listener.into(), unix::memfd(c"record").unwrap()).unwrap();
        calls.begin(|call| call.nr as u64 == SYS_GETPID).unwrap();
        let call = calls.recv().unwrap().unwrap();
        assert_eq!(call.nr as u64, SYS_GETPID);
        assert!(calls.send(call.id, Response::Value(7)).unwrap());
        assert_eq!(caller.join().unwrap(), (true, 7));
        let end = calls.recv().unwrap_err();
        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn all_that_may_be_unanswered_is_looked_for() {
        assert_eq!(numbers(encode(5, 9)), 5..=9 + AHEAD);
        assert_eq!(numbers(encode(5, u64::MAX)), 5..=u64::MAX);
    }
}
