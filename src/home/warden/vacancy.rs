//! A place on another node in which a program can begin: there a host waits whose guest has ended.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use crate::sys::poll::{self, Interest};
use crate::sys::scheduling::Scheduling;
use crate::sys::socket::has_data;
use crate::sys::{process, procfs, tracked};

pub struct Vacancy {
    node: Ipv4Addr,
    /// That of the former deputy.
    pub channel: TcpStream,
    /// Until this process has ended it may read there.
    before: OwnedFd,
    like: Likeness,
    /// Its host fetches pages (`wire::ctl::FETCHES`).
    pub fetches: bool,
}

/// What a guest has from the one before in its place, and what it therefore must have at home.
#[derive(PartialEq, Eq)]
pub struct Likeness {
    /// User and group.
    ids: (u32, u32),
    filters: u32,
    scheduling: Scheduling,
    /// As `/proc/PID/limits` has them.
    limits: Vec<u8>,
    /// What becomes of calls that only home can make.
    unsupported: u32,
}

impl Likeness {
    /// # Errors
    ///
    /// When the process has ended.
    pub fn of(pid: i32, unsupported: u32) -> io::Result<Likeness> {
        let status = procfs::status(pid)?;
        Ok(Likeness {
            ids: (status.uid, status.gid),
            filters: status.filters,
            scheduling: Scheduling::of(pid)?,
            limits: fs::read(format!("/proc/{pid}/limits"))?,
            unsupported,
        })
    }
}

impl Vacancy {
    /// That of a process which is about to end, and has its channel as descriptor `fd`.
    ///
    /// # Errors
    ///
    /// When it has ended, or descriptors have run out.
    pub fn of(pid: i32, fd: i32, node: Ipv4Addr, like: Likeness) -> io::Result<Vacancy> {
        Ok(Vacancy {
            node,
            channel: TcpStream::from(tracked::copy_of_descriptor(pid, fd)?),
            before: process::pidfd_open(pid)?,
            like,
            fetches: false,
        })
    }

    /// Whether a program of a process like this can begin there now.
    pub fn fits(&self, node: Ipv4Addr, like: &Likeness) -> bool {
        self.node == node && self.like == *like && self.is_left() && !has_data(&self.channel)
    }

    /// Whether nobody can begin there any more: the host has gone, or the process before was killed and did not read its last request.
    pub fn is_spent(&self) -> bool {
        self.is_left() && has_data(&self.channel)
    }

    fn is_left(&self) -> bool {
        let before = [(self.before.as_raw_fd(), Interest::Read)];
        poll::wait(&before, Some(Duration::ZERO)).is_ok_and(|ready| ready[0])
    }
}
