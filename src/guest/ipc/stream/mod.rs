//! Direct streams: pipes and sockets whose data flows from host to host.

mod epoll_wait;
pub(super) mod link;
pub(super) mod links;
mod poll_wait;
mod setup;
mod teardown;
mod transfer;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::guest::control::Peers;
use crate::guest::fastpath::FastPath;
use crate::guest::host::{Syscall, lock};
use crate::guest::ipc::stream::link::DirectStream;
use crate::guest::ipc::stream::links::Links;
use crate::guest::ipc::{Served, served};
use crate::guest::task::{Action, Current, Medium, Server, Task, Thread, Wait, padded};
use crate::image::format::calls::Calls;
use crate::migrate::deputy::checked;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::mem::{word32, word64};
use crate::syscall::streams::{self, Concerns, Polled, Transfer};
use crate::syscall::{Resume, epoll, readiness};
use crate::wire::shortcut::{Ends, Key};

/// How often a blocked syscall checks what only home knows.
const HOME_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The only events that the in-guest code reports.
const READABLE: u16 = 1;
const WRITABLE: u16 = 4;

#[derive(Default)]
pub struct Streams {
    links: Arc<Mutex<Links>>,
    /// The last poll of other fds at home.
    home_poll: Option<(Instant, Vec<Polled>)>,
    /// The last query of a thread's pending signals at home.
    home_signals: Option<(Instant, Pid, u64)>,
}

impl Streams {
    /// The links, for the guest's control endpoint.
    pub fn peers(&self) -> Arc<dyn Peers> {
        self.links.clone()
    }

    /// Must be released before using a deputy or the control endpoint.
    pub(super) fn links(&self) -> MutexGuard<'_, Links> {
        lock(&self.links)
    }

    fn keys(&self, matches: impl Fn(&DirectStream) -> bool) -> Vec<Key> {
        self.links()
            .all
            .iter()
            .filter(|stream| matches(stream))
            .map(|stream| stream.key)
            .collect()
    }

    /// Accesses a stream, and sends the frames that this produces.
    fn with<T>(&self, key: Key, access: impl FnOnce(&mut DirectStream) -> T) -> io::Result<T> {
        let mut links = self.links();
        let stream = links.get(key).ok_or(io::ErrorKind::NotFound)?;
        let result = access(stream);
        stream.flush();
        Ok(result)
    }

    pub(super) fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        server: &mut Server,
        fastpath: &mut FastPath,
    ) -> io::Result<Served> {
        if let Some(transfer) = Transfer::of(call.nr, &call.args, &current.memory()) {
            if self.set_up_if_busy(current, transfer)? {
                *server = current.fds().server(call.nr, &call.args);
            }
            return match *server {
                Server::Stream(key) => self.transfer(current, call, key, transfer),
                _ => Ok(None),
            };
        }
        if self.links().all.is_empty() {
            return Ok(None);
        }
        let affected = affected_fds(current, call);
        let keys = self.keys(|stream| affected.any_of(&stream.ends.concerning()));
        let polls_epoll = |stream: &DirectStream| {
            stream
                .ends
                .watch
                .as_ref()
                .is_some_and(|watch| affected.any_of(&watch.lists()))
        };
        let started_at_home = matches!(
            current.thread_mut().continuation(),
            Resume::RestartBlock { .. }
        );
        match call.nr {
            _ if keys.is_empty() => Ok(None),
            abi::SYS_EPOLL_CTL => self.epoll_ctl(current, call, &keys),
            _ if self.mask_matters(current, call)? => self.fall_back(current, &keys),
            nr if epoll::waits(nr) => self.epoll_wait(current, call, &keys, fastpath),
            nr if readiness::waits(nr) && !started_at_home && self.keys(polls_epoll).is_empty() => {
                self.poll(current, call, &keys, fastpath)
            }
            _ => self.fall_back(current, &keys),
        }
    }

    /// Ends streams and leaves the syscall to home.
    fn fall_back(&self, current: &mut Current, keys: &[Key]) -> io::Result<Served> {
        self.end(current, keys).map(|()| None)
    }

    /// A path such as `/dev/stdout` can reopen a pipe that has a stream.
    pub fn after_open(&self, current: &mut Current, call: &Syscall, fd: Fd) -> io::Result<()> {
        let flags = match call.nr {
            abi::SYS_OPEN => call.args[1],
            abi::SYS_OPENAT => call.args[2],
            _ => 0,
        };
        if flags & (abi::O_DIRECTORY | abi::O_NOFOLLOW) != 0 || self.links().all.is_empty() {
            return Ok(());
        }
        let is_file = current.fds().get(fd).medium == Some(Medium::File);
        if !is_file && current.fstat(fd)?.is_ok_and(|stat| stat.is_pipe()) {
            self.end_all(current)?;
        }
        current.collect_signals()
    }

    /// Whether a temporary signal mask blocks more signals, or unblocks one that is pending at
    /// home.
    fn mask_matters(&mut self, current: &mut Current, call: &Syscall) -> io::Result<bool> {
        let Some(mask) = current.temporary_mask(call) else {
            return Ok(false);
        };
        let own = current.thread().mask();
        let unblocked = own & !mask & abi::BLOCKABLE;
        Ok(mask & !own & abi::BLOCKABLE != 0
            || unblocked != 0 && self.pending_at_home(current, call)? & unblocked != 0)
    }

    fn pending_at_home(&mut self, current: &mut Current, call: &Syscall) -> io::Result<u64> {
        let began = current.thread_mut().first_seen(call);
        if let Some((at, tid, signals)) = self.home_signals
            && tid == current.tid()
            && is_home_state_fresh(current, at, began)
        {
            return Ok(signals);
        }
        let now = Instant::now();
        let (_, set) = current
            .deputy()
            .call_out(abi::SYS_RT_SIGPENDING, padded([0, 8]), 0, 8)?;
        let signals = word64(&set, 0);
        self.home_signals = Some((now, current.tid(), signals));
        current.collect_signals().map(|()| signals)
    }

    /// Whether a stream's state is recent enough for a syscall that `began` then. If not, asks the
    /// peer.
    fn is_fresh(&self, task: &Task, key: Key, began: Instant) -> io::Result<bool> {
        let required = task.freshness().required(Some(key), began);
        self.with(key, |stream| {
            stream.flow.is_open() && stream.flow.is_known(required, Instant::now())
        })
    }

    /// A program that spins on a socket will find data in flight a moment later.
    fn is_fresh_for_poll(
        &self,
        task: &Task,
        key: Key,
        began: Instant,
        fastpath: &FastPath,
    ) -> io::Result<bool> {
        let may_lag = |stream: &mut DirectStream| stream.flow.is_open() && stream.allows_spinning();
        Ok(
            fastpath.is_spinning() && self.with(key, may_lag)?
                || self.is_fresh(task, key, began)?,
        )
    }

    /// Blocks until a link has an event, or for at most `interval`.
    fn block(&self, restart: i64, interval: Option<Duration>) -> Served {
        self.links().cancel_reservations();
        let retry_at = interval.map(|interval| Instant::now() + interval);
        served(Action::Block(Wait::Stream { restart, retry_at }))
    }

    pub fn retry_blocked(&self, task: &mut Task) {
        let has_events = std::mem::take(&mut self.links().has_events);
        task.retry_blocked(|wait| match wait {
            Wait::Stream { retry_at, .. } => {
                has_events || retry_at.is_some_and(|at| at <= Instant::now())
            }
            _ => false,
        });
    }
}

fn affected_fds(task: &Task, call: &Syscall) -> Concerns {
    streams::concerns(call.nr, &call.args, &task.memory_of(call.tid()))
}

/// The syscalls in progress at home that affect a stream.
fn forwarded_on(task: &Task, ends: &Ends) -> Vec<Syscall> {
    let (fds, calls) = (
        ends.concerning(),
        task.threads().iter().filter_map(Thread::forwarded),
    );
    calls
        .map(|sent| sent.call)
        .filter(|call| affected_fds(task, call).any_of(&fds))
        .collect()
}

fn is_home_state_fresh(task: &Task, at: Instant, began: Instant) -> bool {
    at >= task.freshness().required(None, began) && at.elapsed() < HOME_POLL_INTERVAL
}

/// `FIONREAD` or `SIOCOUTQ`.
fn queued_at_home(current: &mut Current, fd: Fd, request: u64) -> io::Result<u32> {
    let (result, count) =
        current
            .deputy()
            .call_out(abi::SYS_IOCTL, padded([fd.arg(), request]), 2, 4)?;
    checked(result).map(|_| word32(&count, 0))
}
