//! Moving and inspecting data in pipes and sockets without changing their shared file status flags.

use std::io;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;

use super::ktls;
use super::unix::check;

fn count(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

/// Moves up to `len` bytes. Fails with `WouldBlock` instead of waiting for a pipe, and with
/// `Unsupported` on an encrypted socket.
pub fn splice(from: &impl AsRawFd, to: &impl AsRawFd, len: usize) -> io::Result<usize> {
    if ktls::is_active(from) || ktls::is_active(to) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let (from, to, flags) = (from.as_raw_fd(), to.as_raw_fd(), libc::SPLICE_F_NONBLOCK);
    // SAFETY: the offsets may be null, and there are no other pointers.
    count(unsafe { libc::splice(from, null_mut(), to, null_mut(), len, flags) })
}

/// Copies up to `len` bytes between pipes without consuming them or waiting.
pub fn tee(from: &impl AsRawFd, to: &impl AsRawFd, len: usize) -> io::Result<usize> {
    // SAFETY: takes no pointers.
    count(unsafe {
        libc::tee(
            from.as_raw_fd(),
            to.as_raw_fd(),
            len,
            libc::SPLICE_F_NONBLOCK,
        )
    })
}

/// `recv(2)` without waiting.
pub fn receive(socket: &impl AsRawFd, buffer: &mut [u8], flags: i32) -> io::Result<usize> {
    let (fd, flags) = (socket.as_raw_fd(), flags | libc::MSG_DONTWAIT);
    // SAFETY: pointer and length are those of one live, writable slice.
    count(unsafe { libc::recv(fd, buffer.as_mut_ptr().cast(), buffer.len(), flags) })
}

/// Sends bytes that are to share a packet with the data that follows.
pub fn send_more(socket: &impl AsRawFd, bytes: &[u8]) -> io::Result<usize> {
    let fd = socket.as_raw_fd();
    // SAFETY: pointer and length are those of one live slice.
    count(unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), libc::MSG_MORE) })
}

/// The number of unread bytes in a pipe.
pub fn unread(pipe: &impl AsRawFd) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one `int`.
    check(unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &raw mut bytes) })?;
    Ok(bytes as usize)
}
