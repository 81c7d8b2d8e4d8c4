//! The listener, and which notifications were received from it. The guard keeps a record of these for the next warden: what a warden
//! has received cannot be received again, and until it is answered its caller waits and takes nothing but a deadly signal.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::migrate::tracee;
use crate::sys::abi::ERESTARTNOINTR;
use crate::sys::poll::{self, Interest};
use crate::sys::ptrace::{Now, Running};
use crate::sys::seccomp::{Listener, Notification, Response};
use crate::sys::{abilities, turn};
use crate::syscall::usage;

/// The kernel numbers notifications one by one. Those that were received last are not in the record, which is written once in half as
/// many: they are looked for so many numbers behind the last that is.
const AHEAD: u64 = 1024;
/// Threads that are known to have used nothing elsewhere: those that have ended are not taken out.
const MOST_NATIVES: usize = 4096;
/// The lowest number that was not answered and the highest that was received.
const RECORD: usize = 16;

/// The call begins anew, unseen by the program.
pub const REPEATED: Response = Response::Error(ERESTARTNOINTR as i32);

/// A listener whose notifications a thread receives and records.
///
/// Until its notification is received, a call is interrupted by any signal, and fails with `EINTR` where natively it cannot. So that does not
/// wait for what the warden is at.
pub struct Received {
    calls: Arc<Calls>,
    /// Has a byte for each notification that waits in the inbox.
    bell: PipeReader,
    rope: Option<PipeWriter>,
}

struct Calls {
    listener: Listener,
    /// Who receives is told when no more can come (Linux 6.11), so that it need not look before, which takes time of each call.
    ends_receiving: bool,
    record: File,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    waiting: VecDeque<io::Result<Notification>>,
    unanswered: BTreeSet<u64>,
    /// A thread that has been told to stop, and has not.
    stopping: Option<i32>,
    /// Threads of whose processes nothing was used elsewhere: what they ask of their own CPU time goes on at once.
    natives: HashSet<i32>,
    /// The last number on record.
    recorded: Option<u64>,
}

impl Received {
    /// # Errors
    ///
    /// When descriptors have run out.
    pub fn new(listener: OwnedFd, record: File) -> io::Result<Received> {
        let listener = Listener::from(listener);
        // Older kernels cannot.
        let _ = listener.set_sync_wake_up();
        let (bell, rope) = io::pipe()?;
        let calls = Calls {
            listener,
            ends_receiving: abilities::is_at_least(6, 11),
            record,
            inbox: Mutex::default(),
        };
        Ok(Received {
            calls: Arc::new(calls),
            bell,
            rope: Some(rope),
        })
    }

    /// Begins to receive. Calls that do not concern the warden go on at once.
    ///
    /// # Errors
    ///
    /// When threads have run out.
    pub fn begin(
        &mut self,
        concerns: impl Fn(&Notification) -> bool + Send + 'static,
    ) -> io::Result<()> {
        let Some(rope) = self.rope.take() else {
            return Ok(());
        };
        let calls = Arc::clone(&self.calls);
        let thread = std::thread::Builder::new().name("calls".to_owned());
        let run = move || {
            turn::keep_first();
            calls.receive_all(&concerns, rope);
        };
        thread.spawn(run).map(drop)
    }

    /// The next notification; `None` when it has been answered. For when `self` is readable.
    ///
    /// # Errors
    ///
    /// Those of the listener.
    pub fn recv(&mut self) -> io::Result<Option<Notification>> {
        self.bell.read_exact(&mut [0])?;
        self.calls.inbox().waiting.pop_front().transpose()
    }

    /// As `Running::stop`. Only an answer lets a thread stop whose call was received, so its calls are repeated after the stop.
    ///
    /// # Errors
    ///
    /// Those of the kernel's calls; `TimedOut` when it does not stop by `deadline`: it may wait for another one, as after a `vfork`, and that one
    /// for its warden.
    pub fn stop(&self, thread: Running, deadline: Instant) -> io::Result<Now> {
        // First: a call is not repeated, but fails, where nothing interrupts it.
        thread.interrupt()?;
        self.calls.repeat_those_of(thread.pid());
        let status = tracee::wait_until(thread.pid(), deadline);
        self.calls.inbox().stopping = None;
        match status? {
            Some(status) => Ok(thread.after(status)),
            None => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Answers a call that opens a file by one that takes a while to make, for which nobody else waits. Without one the kernel opens what there is.
    pub fn open_later(&self, id: u64, make: impl FnOnce() -> io::Result<File> + Send + 'static) {
        let calls = Arc::clone(&self.calls);
        let answer = move |file: io::Result<File>| {
            let listener = &calls.listener;
            let fd = file.and_then(|file| listener.add_fd(id, file.as_fd(), None, false, false));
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

    /// What thread `tid` asks of its own CPU time need not wait for the warden, until [`Received::look_again`].
    pub fn trust(&self, tid: i32) {
        let mut inbox = self.calls.inbox();
        if inbox.natives.len() == MOST_NATIVES {
            inbox.natives.clear();
        }
        inbox.natives.insert(tid);
    }

    /// Somebody is about to use CPU time elsewhere, or has.
    pub fn look_again(&self) {
        self.calls.inbox().natives.clear();
    }

    /// As `Listener::add_fd`, for a call that is answered later.
    pub fn add_fd(&self, id: u64, fd: BorrowedFd<'_>) -> io::Result<i32> {
        self.calls.listener.add_fd(id, fd, None, false, false)
    }

    /// Answers a call by a copy of `fd` under this number there, which is closed when its process executes a program.
    ///
    /// # Errors
    ///
    /// When the process cannot have that; then the call has no answer yet.
    pub fn answer_at(&self, id: u64, fd: BorrowedFd<'_>, at: i32) -> io::Result<()> {
        let mut inbox = self.calls.inbox();
        let at = Some(at as u32);
        self.calls.listener.add_fd(id, fd, at, true, true)?;
        inbox.unanswered.remove(&id);
        Ok(())
    }

    /// Calls that an earlier warden has received and not answered go on natively: nobody knows any more what they waited for.
    pub fn release_all(&self) -> io::Result<()> {
        let mut record = [0; RECORD];
        if self.calls.record.metadata()?.len() < RECORD as u64 {
            return Ok(());
        }
        self.calls.record.read_exact_at(&mut record, 0)?;
        for id in numbers(record) {
            // One that is not there was answered; one that was not received yet (EINPROGRESS) is received now.
            if let Ok(true) = self.calls.listener.send(id, Response::Continue) {
                log::info!("resumed a syscall left pending by the previous warden");
            }
        }
        Ok(())
    }
}

/// Readable when a notification waits, hung up when nobody runs under the filter any more.
impl AsRawFd for Received {
    fn as_raw_fd(&self) -> RawFd {
        self.bell.as_raw_fd()
    }
}

impl Calls {
    /// Receives until nobody runs under the filter any more, or the warden has gone.
    fn receive_all(&self, concerns: &dyn Fn(&Notification) -> bool, mut rope: PipeWriter) {
        loop {
            let received = self.receive(concerns);
            let last = received.is_err();
            match received {
                Ok(Some(true)) => {}
                Ok(Some(false)) => continue,
                Ok(None) => return,
                Err(error) => self.inbox().waiting.push_back(Err(error)),
            }
            if rope.write_all(&[0]).is_err() || last {
                return;
            }
        }
    }

    /// Waits for a call, and tells whether it waits for the warden; `None` when no more can come.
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
        if self.goes_on(&notification)? {
            return Ok(Some(false));
        }
        let concerned = concerns(&notification);
        let mut inbox = self.inbox();
        if !concerned {
            self.answer(&mut inbox, id, Response::Continue)?;
        } else if inbox.stopping == Some(notification.pid) {
            self.answer(&mut inbox, id, REPEATED)?;
        } else {
            inbox.waiting.push_back(Ok(notification));
            return Ok(Some(true));
        }
        Ok(Some(false))
    }

    /// Answers a call that tells what is known to be right natively: programs may make many.
    fn goes_on(&self, notification: &Notification) -> io::Result<bool> {
        let mut inbox = self.inbox();
        let known = usage::is_own(notification.nr as u64, &notification.args)
            && inbox.natives.contains(&notification.pid)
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

    /// Those that wait, and those to come.
    fn repeat_those_of(&self, tid: i32) {
        let mut inbox = self.inbox();
        inbox.stopping = Some(tid);
        let is_its = |call: &io::Result<Notification>| matches!(call, Ok(call) if call.pid == tid);
        let (its, others) = inbox.waiting.drain(..).partition(is_its);
        inbox.waiting = others;
        let its: VecDeque<_> = its;
        for call in its.into_iter().flatten() {
            if let Err(error) = self.answer(&mut inbox, call.id, REPEATED) {
                log::debug!("a call of {tid} is not repeated: {error}");
            }
        }
    }

    /// It is on record until it has been answered: this warden may be killed before.
    fn answer(&self, inbox: &mut Inbox, id: u64, response: Response) -> io::Result<bool> {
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

/// The numbers that may be unanswered.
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

    /// A thread that opens a file and asks for its pid, both notified, and tells whether the one went well and what the other gave.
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
        let mut calls = Received::new(listener.into(), unix::memfd(c"record").unwrap()).unwrap();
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
