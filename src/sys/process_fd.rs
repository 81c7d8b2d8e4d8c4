//! An fd of another process, for operations that must work even if it cannot be duplicated.
//!
//! Before Linux 6.9, pidfd_getfd(2) fails once the main thread has exited. These then use `/proc`.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;

use rustix::net::{SocketType, sockopt};

use super::{procfs, socket, tracked};

pub(crate) enum ProcessFd {
    Duplicate(OwnedFd),
    /// The pid, and the fd's path in `/proc`.
    Link(i32, String),
}

impl ProcessFd {
    pub fn of(pid: i32, fd: i32) -> ProcessFd {
        let link = |_| Self::Link(pid, procfs::fd_path(pid, fd));
        tracked::copy_of_descriptor(pid, fd).map_or_else(link, Self::Duplicate)
    }

    pub fn is_stream_socket(&self) -> bool {
        let mut name = [0; 32];
        match self {
            Self::Duplicate(fd) => sockopt::socket_type(fd) == Ok(SocketType::STREAM),
            Self::Link(_, path) => {
                rustix::fs::getxattr(path, "system.sockprotoname", &mut name[..]).is_ok_and(|len| {
                    matches!(&name[..len], b"TCP\0" | b"TCPv6\0" | b"UNIX-STREAM\0")
                })
            }
        }
    }

    /// Whether a TCP connection over IPv4 has ended.
    pub fn has_ended(&self) -> io::Result<bool> {
        match self {
            Self::Duplicate(fd) => socket::has_ended(fd),
            Self::Link(pid, path) => Ok(!procfs::is_established(*pid, fs::metadata(path)?.ino())?),
        }
    }

    /// The file shares the process's offset if possible, and otherwise appends.
    pub fn into_writer(self) -> io::Result<File> {
        match self {
            Self::Duplicate(fd) => Ok(fd.into()),
            Self::Link(_, path) => File::options().append(true).open(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
    use std::os::fd::AsRawFd;

    use super::*;

    fn both(fd: &impl AsRawFd) -> [ProcessFd; 2] {
        let (pid, fd) = (std::process::id() as i32, fd.as_raw_fd());
        let link = ProcessFd::Link(pid, procfs::fd_path(pid, fd));
        [ProcessFd::of(pid, fd), link]
    }

    #[test]
    fn proc_gives_the_same_answers_as_a_duplicate() {
        let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(!both(&datagrams).iter().any(ProcessFd::is_stream_socket));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        assert!(both(&client).iter().all(ProcessFd::is_stream_socket));
        assert_eq!(both(&client).map(|it| it.has_ended().unwrap()), [false; 2]);
        server.shutdown(Shutdown::Both).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        assert_eq!(both(&client).map(|it| it.has_ended().unwrap()), [true; 2]);
    }
}
