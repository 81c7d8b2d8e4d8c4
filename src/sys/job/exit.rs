//! The wait status of a process that is not a child of this one.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use crate::sys::mem::word32;

/// The status of a process that has been reaped. Needs Linux 6.15.
pub(crate) fn status_of(pidfd: &OwnedFd) -> Option<i32> {
    const PIDFD_GET_INFO: libc::c_ulong = 0xc040_ff0b;
    const PIDFD_INFO_EXIT: u64 = 8;
    // `struct pidfd_info` starts with the mask, and its first version ends with the status.
    let mut info = [PIDFD_INFO_EXIT, 0, 0, 0, 0, 0, 0, 0];
    // SAFETY: the buffer has the 64 bytes that the request encodes.
    let result = unsafe { libc::ioctl(pidfd.as_raw_fd(), PIDFD_GET_INFO, info.as_mut_ptr()) };
    (result == 0 && info[0] & PIDFD_INFO_EXIT != 0).then_some((info[7] >> 32) as i32)
}

/// The kernel's process events connector. It reports only to the initial namespaces, and before
/// Linux 6.6 only to root.
pub(crate) struct Exits(OwnedFd);

impl Exits {
    const BUFFER: usize = 8 << 20;
    const CN_PROC: u32 = 1;
    const LISTEN: u32 = 1;
    const IGNORE: u32 = 2;

    pub(crate) fn subscribe() -> io::Result<Exits> {
        // Events carry the pids of the initial namespace.
        if std::fs::read_link("/proc/self/ns/pid")?.as_os_str() != "pid:[4026531836]" {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            flags,
            Some(netlink::CONNECTOR),
        )?;
        net::sockopt::set_socket_recv_buffer_size_force(&socket, Self::BUFFER)
            .or_else(|_| net::sockopt::set_socket_recv_buffer_size(&socket, Self::BUFFER))?;
        net::bind(&socket, &netlink::SocketAddrNetlink::new(0, Self::CN_PROC))?;
        let exits = Exits(socket);
        exits.request(Self::LISTEN).map(|()| exits)
    }

    fn request(&self, operation: u32) -> io::Result<()> {
        // `struct nlmsghdr`, `struct cn_msg`, and the operation.
        let words = [
            40,
            libc::NLMSG_DONE as u32,
            0,
            0,
            Self::CN_PROC,
            Self::CN_PROC,
            0,
            0,
            4,
            operation,
        ];
        net::send(
            &self.0,
            words.map(u32::to_ne_bytes).as_flattened(),
            SendFlags::empty(),
        )?;
        Ok(())
    }

    /// The thread ID, process ID and status of the next thread that has exited. Does not block.
    pub(crate) fn take(&self) -> Option<(i32, i32, i32)> {
        const PROC_EVENT_EXIT: u32 = 1 << 31;
        let mut event = [0u8; 128];
        loop {
            match net::recv(&self.0, &mut event[..], RecvFlags::empty()) {
                Ok((64.., _)) if word32(&event, 36) == PROC_EVENT_EXIT => {
                    return Some([52, 56, 60].map(|at| word32(&event, at) as i32).into());
                }
                Ok(_) | Err(rustix::io::Errno::NOBUFS) => {}
                Err(_) => return None,
            }
        }
    }
}

impl Drop for Exits {
    fn drop(&mut self) {
        // Older kernels generate events until they are told to stop.
        let _ = self.request(Self::IGNORE);
    }
}
