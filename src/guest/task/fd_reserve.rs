//! Ensures that a guest returns home before it runs out of fds.
//!
//! A migration needs free fds below the deputy's hard limit. A guest that used them up could
//! neither fork nor return home to do so.

use std::io;

use crate::guest::control::MigrationRequest;
use crate::guest::host::Syscall;
use crate::guest::task::Current;
use crate::guest::task::reply::Action;
use crate::image::format::calls::{Calls, Question};
use crate::migrate::deputy::{Deputy, checked};
use crate::sys::abi;
use crate::sys::mem::{word32, word64};
use crate::syscall::{Change, GuestMemory};

/// A migration opens a new channel for each thread and duplicates the old one.
const PER_THREAD: usize = 2;
const LOW: &str = "is running out of file descriptors";

/// Further fds in the reserve, in addition to one for each thread's syscall in progress.
const MARGIN: usize = 6;

/// Lower fds are not checked, which saves most programs the requests.
const FIRST_CHECKED: u64 = 16;

/// Fds probed by one request.
const BATCH: u64 = 128;
const MMSGHDR_LEN: u64 = 64;

/// The highest free fds of a deputy, which the kernel allocates last.
#[derive(Debug, Default)]
pub struct FdReserve {
    /// The lowest of them; 0 if unknown.
    start: u64,
    /// The number of threads for which they suffice.
    threads: usize,
}

impl FdReserve {
    /// Whether a process that has just obtained `fd` should return home while it still can.
    fn is_low(&mut self, deputy: &mut Deputy, fd: u64, threads: usize) -> io::Result<bool> {
        if fd < FIRST_CHECKED || (fd < self.start && threads <= self.threads) {
            return Ok(false);
        }
        let wanted = (PER_THREAD + 1) * threads + MARGIN;
        let free = highest_free(deputy, wanted)?;
        let is_low = (PER_THREAD * threads..wanted).contains(&free.len());
        self.threads = threads;
        self.start = match free.get(wanted - 1) {
            Some(start) => *start,
            None if is_low => 0,
            // It is too late to migrate; do not search again for every new fd.
            None => fd + BATCH,
        };
        Ok(is_low)
    }
}

/// Returns up to `count` free fds below the hard limit, in descending order.
fn highest_free(deputy: &mut Deputy, count: usize) -> io::Result<Vec<u64>> {
    let args = [abi::RLIMIT_NOFILE, 0, 0, 0, 0, 0];
    let (result, limits) = deputy.call_out(abi::SYS_GETRLIMIT, args, 1, 16)?;
    checked(result)?;
    let (mut end, mut free) = (word64(&limits, 8), Vec::new());
    while end > 0 && free.len() < count {
        let start = end.saturating_sub(BATCH);
        let probe = |fd| Question {
            nr: abi::SYS_FCNTL,
            args: [fd, abi::F_GETFD, 0, 0, 0, 0],
            at: None,
        };
        let replies = deputy.ask(&Vec::from_iter((start..end).rev().map(probe)))?;
        let probed = (start..end).rev().zip(replies);
        free.extend(probed.filter(|(_, reply)| reply.0 < 0).map(|(fd, _)| fd));
        end = start;
    }
    free.truncate(count);
    Ok(free)
}

/// The highest fd that a successful syscall has created.
fn created(call: &Syscall, result: i64, memory: &impl GuestMemory) -> Option<u64> {
    let second = |at| Some(word32(&memory.read_vec(at, 8).ok()?, 4).into());
    match call.nr {
        abi::SYS_PIPE | abi::SYS_PIPE2 => second(call.args[0]),
        abi::SYS_RECVMSG => received(call.args[1], memory),
        abi::SYS_RECVMMSG => (0..result as u64)
            .filter_map(|index| received(call.args[1] + index * MMSGHDR_LEN, memory))
            .max(),
        abi::SYS_SOCKETPAIR => second(call.args[3]),
        nr if abi::RETURN_FD.contains(&nr) => Some(result as u64),
        nr => match Change::of(nr, &call.args, result)? {
            Change::Opened(fd) | Change::Copied { to: fd, .. } => Some(fd as u64),
            _ => None,
        },
    }
}

/// The highest fd in the control messages of the `msghdr` at `header`.
fn received(header: u64, memory: &impl GuestMemory) -> Option<u64> {
    const CMSGHDR_LEN: usize = 16;
    /// `SOL_SOCKET` and `SCM_RIGHTS`.
    const RIGHTS: (u32, u32) = (1, 1);
    let fields = memory.read_vec(header + 32, 16).ok()?;
    let len = word64(&fields, 8).min(abi::PAGE) as usize;
    let control = memory.read_vec(word64(&fields, 0), len).ok()?;
    let mut rest = &control[..];
    while rest.len() >= CMSGHDR_LEN {
        let len = word64(rest, 0) as usize;
        let data = rest.get(CMSGHDR_LEN..len)?;
        if (word32(rest, 8), word32(rest, 12)) == RIGHTS {
            return data
                .as_chunks::<4>()
                .0
                .iter()
                .map(|fd| word32(fd, 0).into())
                .max();
        }
        rest = rest.get(len.next_multiple_of(8)..)?;
    }
    None
}

impl Current<'_> {
    pub fn has_fds_to_migrate(&mut self) -> io::Result<bool> {
        let needed = PER_THREAD * self.threads.len();
        Ok(highest_free(self.deputy(), needed)?.len() == needed)
    }

    /// Sends the process home if one more thread would leave it too few fds.
    pub fn reserve_fds_for_thread(&mut self) -> io::Result<Option<Action>> {
        Ok(self
            .is_low_on_fds(FIRST_CHECKED, self.threads.len() + 1)?
            .then_some(Action::GoHome(LOW)))
    }

    pub fn reply_checking_fds(&mut self, call: &Syscall, result: i64) -> io::Result<()> {
        if result >= 0
            && !self.is_leaving()
            && let Some(fd) = { created(call, result, &self.full_memory()) }
        {
            let is_low = self.is_low_on_fds(fd, self.threads.len())?;
            self.collect_signals()?;
            if is_low && !self.is_leaving() {
                return self.reply_and_leave(call, result, MigrationRequest::ATTEMPT_HOME, LOW);
            }
        }
        self.reply(call, result)
    }

    pub fn on_rlimit_changed(&mut self) {
        self.fd_reserve = FdReserve::default();
        self.fds.forget_proven();
    }

    fn is_low_on_fds(&mut self, fd: u64, threads: usize) -> io::Result<bool> {
        let deputy = self.task.threads[self.index.0].deputy_mut();
        self.task.fd_reserve.is_low(deputy, fd, threads)
    }
}
