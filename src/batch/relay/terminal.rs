//! The pseudoterminal of an interactive job. The relay leads its session, as a shell would.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::process::Command;

use super::input::Input;
use crate::batch::InputMode;
use crate::sys::{file_ops, pty, tty};

pub struct Pty {
    master: File,
    slave: File,
}

impl Pty {
    pub fn open(modes: &pty::Modes) -> io::Result<Pty> {
        let (master, name) = pty::create()?;
        // The job needs a blocking fd.
        let slave = file_ops::reopen(&pty::open(&name)?, libc::O_RDWR | libc::O_NOCTTY)?;
        pty::set_modes(&slave, modes)?;
        pty::take(&slave)?;
        Ok(Pty { master, slave })
    }

    /// Duplicates of the master and the slave.
    pub fn ends(&self) -> io::Result<(OwnedFd, OwnedFd)> {
        Ok((
            self.master.try_clone()?.into(),
            self.slave.try_clone()?.into(),
        ))
    }

    /// Also makes the master non-blocking.
    pub fn attach_input(&self, command: &mut Command) -> io::Result<Input> {
        let (master, slave) = self.ends()?;
        tty::start_in_foreground(command);
        Input::attach_to(command, InputMode::Exclusive, slave, master)
    }

    pub fn resize(&self, size: &[u8]) -> io::Result<()> {
        tty::resize(&self.master, size)
    }
}
