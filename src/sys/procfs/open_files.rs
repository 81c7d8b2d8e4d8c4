//! State of open file descriptions that `/proc/PID/fdinfo` leaves out.

use std::os::fd::{AsRawFd, OwnedFd};

/// Whether `F_SETOWN`, `F_SETSIG` or `F_NOTIFY` has been applied to the file.
pub(crate) fn sends_signals(file: &OwnedFd) -> bool {
    const F_GETSIG: i32 = 11;
    const F_GETOWN_EX: i32 = 16;
    let mut owner = [0i32; 2];
    // SAFETY: `owner` has the layout of `struct f_owner_ex`, and F_GETSIG takes no argument.
    let signal = unsafe {
        libc::fcntl(file.as_raw_fd(), F_GETOWN_EX, owner.as_mut_ptr());
        libc::fcntl(file.as_raw_fd(), F_GETSIG)
    };
    owner[1] != 0 || signal > 0
}

/// Whether `fd` of `pid` still refers to the file that was added to `epoll` under that number.
/// `nth` selects among entries with the same number. Returns `None` if kcmp(2) fails.
pub(crate) fn is_epoll_target(pid: i32, epoll: i32, fd: i32, nth: i32) -> Option<bool> {
    const KCMP_EPOLL_TFD: i32 = 7;
    let (slot, fd) = ([epoll, fd, nth], i64::from(fd));
    // SAFETY: `slot` has the layout of `struct kcmp_epoll_slot`, which the kernel only reads.
    let order =
        unsafe { libc::syscall(libc::SYS_kcmp, pid, pid, KCMP_EPOLL_TFD, fd, slot.as_ptr()) };
    (order >= 0).then_some(order == 0)
}
