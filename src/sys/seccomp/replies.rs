//! Keeps a signal from discarding the reply to a notification.
//!
//! Even with `WAIT_KILLABLE_RECV`, a caller sleeps interruptibly until it first wakes. Without commit
//! cce436aafc2a, it drops a reply that arrives just after a signal has woken it, and repeats its syscall.

use std::io;
use std::os::fd::AsFd;
use std::sync::OnceLock;

use super::{Listener, Response, can_wait_killable};
use crate::sys::abilities;

/// The stable series that have that commit, and the first release with it.
const BACKPORTS: [([u32; 2], u32); 4] = [([6, 1], 156), ([6, 6], 112), ([6, 12], 53), ([6, 17], 3)];
/// It exceeds every limit on open files.
const INVALID_FD: u32 = i32::MAX as u32;

/// A distribution's own backport is not recognized, which only costs time.
fn is_fixed([major, minor, patch]: [u32; 3]) -> bool {
    let series = [major, minor];
    series >= [6, 18] || BACKPORTS.iter().any(|it| it.0 == series && patch >= it.1)
}

/// Whether a reply needs [`make_wait_killable`] first.
fn may_be_discarded() -> bool {
    static RESULT: OnceLock<bool> = OnceLock::new();
    *RESULT.get_or_init(|| can_wait_killable() && !is_fixed(abilities::version()))
}

/// Wakes the caller of notification `id` for an fd that it cannot install. It then waits killably.
fn make_wait_killable(listener: &Listener, id: u64) {
    // If the caller is gone, the reply reports that.
    while (listener.add_fd(id, listener.as_fd(), Some(INVALID_FD), false, false))
        .is_err_and(|error| error.kind() == io::ErrorKind::Interrupted)
    {}
}

impl Listener {
    /// Like [`Listener::send`], but no signal can discard a `Continue` either.
    pub(crate) fn send_reliably(&self, id: u64, response: Response) -> io::Result<bool> {
        if may_be_discarded() {
            make_wait_killable(self, id);
        }
        self.send_at_once(id, response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::status::Status;
    use crate::sys::{procfs, ptrace, trial};

    #[test]
    fn only_known_releases_have_the_fix() {
        let fixed = [[6, 1, 156], [6, 12, 122], [6, 18, 0], [7, 0, 0]];
        let others = [[5, 19, 17], [6, 1, 0], [6, 8, 200], [6, 12, 52], [0, 0, 0]];
        assert!(fixed.into_iter().all(is_fixed));
        assert!(!others.into_iter().any(is_fixed));
    }

    #[test]
    fn a_caller_waits_killably_without_a_new_fd() {
        if !can_wait_killable() {
            return;
        }
        let (pid, listener, call) = trial::notified_getpid(Some(7));
        let count_fds = || {
            std::fs::read_dir(format!("/proc/{pid}/fd"))
                .unwrap()
                .count()
        };
        let next_sleep = || loop {
            match procfs::stat(pid).unwrap().state {
                b'R' => std::thread::yield_now(),
                state => break state,
            }
        };
        let before = count_fds();
        assert_eq!(next_sleep(), b'S');
        make_wait_killable(&listener, call.id);
        assert_eq!((next_sleep(), count_fds()), (b'D', before));
        assert!(listener.send(call.id, Response::Value(7)).unwrap());
        assert_eq!(ptrace::wait_for(pid).unwrap(), Status::Exited(0));
    }
}
