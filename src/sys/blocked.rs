//! Decodes the syscall in which a thread of another process is blocked.

use super::mem::{self, word32};
use super::{procfs, tracked};

const POLLFD_LEN: usize = 8;
const MAX_FDS: u64 = 1 << 16;

pub(crate) enum Object {
    Child,
    PrivateFutex,
    /// At this address.
    SharedFutex(u64),
    Fds(Vec<i32>),
}

/// What a thread waits for, and whether it has a timeout. `None` if it runs or is in another syscall.
pub(crate) fn on(pid: i32, tid: i32) -> Option<(Object, bool)> {
    let (nr, [a, b, c, d, e, _]) = procfs::waits_in(pid, tid).ok()??;
    Some(match nr as i64 {
        libc::SYS_wait4 | libc::SYS_waitid | libc::SYS_rt_sigsuspend => (Object::Child, false),
        libc::SYS_futex if b as i32 & libc::FUTEX_PRIVATE_FLAG != 0 => {
            (Object::PrivateFutex, d != 0)
        }
        libc::SYS_futex => (Object::SharedFutex(a), d != 0),
        libc::SYS_read
        | libc::SYS_readv
        | libc::SYS_recvfrom
        | libc::SYS_recvmsg
        | libc::SYS_write
        | libc::SYS_writev
        | libc::SYS_sendto
        | libc::SYS_sendmsg => (Object::Fds(vec![a as i32]), false),
        libc::SYS_poll => (polled(tid, a, b)?, c as i32 >= 0),
        libc::SYS_ppoll => (polled(tid, a, b)?, c != 0),
        libc::SYS_select | libc::SYS_pselect6 => (selected(tid, a, [b, c, d])?, e != 0),
        libc::SYS_epoll_wait | libc::SYS_epoll_pwait => {
            let entries = procfs::listed(&procfs::facts(pid, a as i32).ok()?)?;
            // An entry outlives its fd if the file is still open elsewhere.
            let fd = |it: &procfs::Listed| {
                (tracked::file_of(pid, it.fd).ok()?.1 == it.inode).then_some(it.fd)
            };
            let fds = entries.iter().map(fd).collect::<Option<_>>()?;
            (Object::Fds(fds), d as i32 >= 0)
        }
        _ => return None,
    })
}

/// Whether a thread that [`on`] has found waiting can be interrupted without causing a short transfer.
pub(crate) fn is_restartable(pid: i32, tid: i32) -> bool {
    let call = procfs::waits_in(pid, tid).ok().flatten();
    call.is_some_and(|(nr, args)| match nr as i64 {
        libc::SYS_write | libc::SYS_writev | libc::SYS_sendto | libc::SYS_sendmsg => false,
        libc::SYS_recvfrom => args[3] as i32 & libc::MSG_WAITALL == 0,
        libc::SYS_recvmsg => args[2] as i32 & libc::MSG_WAITALL == 0,
        _ => true,
    })
}

fn polled(tid: i32, array: u64, count: u64) -> Option<Object> {
    let len = Some(count).filter(|it| *it <= MAX_FDS)? as usize * POLLFD_LEN;
    let bytes = mem::read_vec(tid, array, len).ok()?;
    let fds = bytes.chunks(POLLFD_LEN).map(|it| word32(it, 0) as i32);
    Some(Object::Fds(fds.filter(|fd| *fd >= 0).collect()))
}

fn selected(tid: i32, count: u64, sets: [u64; 3]) -> Option<Object> {
    let count = Some(count).filter(|it| *it <= MAX_FDS)? as usize;
    let mut fds = Vec::new();
    for set in sets.into_iter().filter(|it| *it != 0) {
        let bits = mem::read_vec(tid, set, count.div_ceil(8)).ok()?;
        let members = (0..count).filter(|fd| bits[fd / 8] & 1 << (fd % 8) != 0);
        fds.extend(members.map(|fd| fd as i32));
    }
    Some(Object::Fds(fds))
}
