//! What home has to do with shortcuts (`mail::flow`): it tells a host who has the other end, and passes notes between hosts.

use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};

use crate::home::mover::stubs;
use crate::home::warden::ends;
use crate::home::warden::state::Warden;
use crate::sys::abi::EPERM;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{procfs, unix};
use crate::wire::bridge::is_far;
use crate::wire::codec;
use crate::wire::control::ToMosd;
use crate::wire::ctl::{BRIDGE, ENDS, ToHost};
use crate::wire::shortcut::{Note, Remark};

impl Warden {
    /// What the host of process `pid` asks by its deputy.
    pub(super) fn host_asks_of_ends(
        &self,
        notification: &Notification,
        (pid, name): (i32, &str),
        value: u64,
    ) -> Response {
        let answer = match name {
            ENDS => told_ends(pid, value as i32),
            BRIDGE => self.handle_of_bridge(pid, value),
            _ => ends::other_end(pid, ((value >> 32) as i32, value as i32)),
        };
        match answer.and_then(|fd| self.listener.add_fd(notification.id, fd.as_fd())) {
            Ok(fd) => Response::Value(fd.into()),
            Err(error) => Response::Error(error.raw_os_error().unwrap_or(EPERM)),
        }
    }

    /// A note from a host of this tree, or for one. The other process may be of another tree, whose warden mosd finds.
    pub(super) fn pass_note(&mut self, note: Note) {
        if is_far(note.to) {
            if let Some(answer) = self.pass_across(&note) {
                self.take_note(answer);
            }
            return;
        }
        let lives = procfs::stat(note.to).is_ok_and(|stat| !stat.is_over());
        if !lives && note.asks() {
            self.pass_note(note.answered(Remark::Gone));
        } else if self.procs.contains_key(&note.to) {
            self.take_note(note);
        } else if lives {
            self.to_mosd(&ToMosd::Note(note));
        }
    }

    /// A note that may be for a process of this tree.
    pub(super) fn take_note(&mut self, note: Note) {
        match self.procs.get(&note.to).map(|proc| proc.ctl) {
            Some(Some(ctl)) => drop(self.to_host(ctl, &ToHost::Note(note))),
            // Nobody comes home with a shortcut.
            Some(None) if note.asks() && !stubs::is_deputy(note.to).unwrap_or(true) => {
                self.pass_note(note.answered(Remark::LONG_OVER));
            }
            _ => {}
        }
    }
}

fn told_ends(pid: i32, fd: i32) -> io::Result<OwnedFd> {
    let ends = ends::ends(pid, fd).ok_or(io::ErrorKind::NotFound)?;
    let mut file = unix::memfd(c"mos-ends")?;
    file.write_all(&codec::encode(&ends))?;
    Ok(file.into())
}
