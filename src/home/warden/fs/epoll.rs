//! Tells hosts on which epoll instances a wait needs no recovery point.

use std::time::Instant;

use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, sharers};
use crate::syscall::epoll::CONSUMED;

/// The search for other owners reads the fds of all processes. It takes one part in this many of the time.
const SEARCH_DIVISOR: u32 = 50;

#[derive(Default)]
pub(crate) struct EpollQueries {
    next_search: Option<Instant>,
}

impl EpollQueries {
    /// Whether `fd` is known to be an epoll instance on which no wait consumes an event, and that only
    /// `pid` can change. A host repeats the query if not.
    pub fn is_level_triggered(&mut self, pid: Pid, fd: Fd) -> bool {
        let began = Instant::now();
        if self.next_search > Some(began) || !has_only_level_triggered_entries(pid, fd) {
            return false;
        }
        let is_sole_owner = sharers::is_sole_owner(pid, fd);
        self.next_search = Some(began + began.elapsed() * SEARCH_DIVISOR);
        // Another owner may have added an entry before it closed the fd.
        is_sole_owner && has_only_level_triggered_entries(pid, fd)
    }
}

fn has_only_level_triggered_entries(pid: Pid, fd: Fd) -> bool {
    let is_epoll = procfs::descriptor(pid.0, fd.0).is_ok_and(|it| it == "anon_inode:[eventpoll]");
    let fdinfo = procfs::facts(pid.0, fd.0).ok().filter(|_| is_epoll);
    let entries = fdinfo.and_then(|it| procfs::listed(&it));
    entries.is_some_and(|all| all.iter().all(|it| it.events & CONSUMED == 0))
}
