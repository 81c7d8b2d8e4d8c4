//! Polling of mailbox fds. The home kernel polls the placeholder pipes, which are filled or drained
//! to match.

use std::io;

use super::MailFile;
use crate::guest::host::Syscall;
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::ipc::mailbox::open::create_placeholder;
use crate::guest::task::{Current, FdKind, Task};
use crate::mail::mailbox::Mailbox;
use crate::sys::ids::Fd;
use crate::sys::{abi, plug};
use crate::syscall::streams::{MOST_POLLED, Polled, selected};
use crate::wire::ctl::FromHost;
use crate::wire::mail::Plug;
use crate::wire::warden;

const FULL: u16 = plug::FULL as u16;

impl Mailboxes {
    pub(super) fn before_poll(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        let (memory, args) = (current.memory(), call.args);
        let is_outgoing = |fd| self.is_outgoing(current, Fd(fd));
        let polls_outgoing = match call.nr {
            abi::SYS_EPOLL_CTL => is_outgoing(args[2] as i32),
            abi::SYS_POLL | abi::SYS_PPOLL => {
                let polled = Polled::list(&memory, args[0], args[1].min(MOST_POLLED));
                polled
                    .unwrap_or_default()
                    .iter()
                    .any(|entry| is_outgoing(entry.fd))
            }
            abi::SYS_SELECT | abi::SYS_PSELECT6 => {
                let writable = selected(&memory, args[0].min(MOST_POLLED), &[args[2]]);
                writable.unwrap_or_default().into_iter().any(is_outgoing)
            }
            abi::SYS_EPOLL_WAIT | abi::SYS_EPOLL_PWAIT | abi::SYS_EPOLL_PWAIT2 => {
                self.epoll_watches_outgoing
            }
            _ => return Ok(()),
        };
        let registers = polls_outgoing && call.nr == abi::SYS_EPOLL_CTL;
        self.epoll_watches_outgoing |= registers;
        // A pipe that epoll already watches cannot be replaced.
        if registers || polls_outgoing && !self.epoll_watches_outgoing {
            self.unshare_outgoing(current)?;
        }
        self.is_polled = true;
        self.rendezvous.begin();
        let is_readable = self.transport.as_ref().is_some_and(|transport| {
            transport
                .state()
                .reception
                .mailbox
                .as_ref()
                .is_some_and(Mailbox::is_readable)
        });
        self.set_levels(current, |file| match file.role {
            Plug::Mailbox(_) => u16::from(is_readable),
            Plug::To(_) if polls_outgoing && !file.is_shared => 0,
            Plug::To(_) => FULL,
        })
    }

    /// Replaces shared placeholders. They must stay full, to block any process that has no host.
    fn unshare_outgoing(&mut self, current: &mut Current) -> io::Result<()> {
        for (old, file) in self.files.clone() {
            if file.is_shared
                && file.is_outgoing()
                && let Ok((new_fd, new)) = create_placeholder(current, file.role)?
            {
                for (fd, _) in
                    Vec::from_iter(current.fds().mail_fds().filter(|(_, inode)| *inode == old))
                {
                    current.fds_mut().set_kind(fd, FdKind::Mail(new));
                    let flags = match current.call_home(abi::SYS_FCNTL, [fd.arg(), abi::F_GETFD])? {
                        abi::FD_CLOEXEC => abi::O_CLOEXEC,
                        _ => 0,
                    };
                    current.call_home(abi::SYS_DUP3, [new_fd.arg(), fd.arg(), flags])?;
                }
                current.close_at_home(new_fd)?;
                self.files.remove(&old);
                self.files.insert(
                    new,
                    MailFile {
                        is_shared: false,
                        level: None,
                        ..file
                    },
                );
            }
        }
        current.collect_signals()
    }

    fn set_levels(
        &mut self,
        current: &mut Current,
        wanted: impl Fn(&MailFile) -> u16,
    ) -> io::Result<()> {
        for (fd, inode) in Vec::from_iter(current.fds().mail_fds()) {
            let Some(file) = self.files.get_mut(&inode) else {
                continue;
            };
            let level = wanted(file);
            if file.level.replace(level) != Some(level) {
                file.generation = file.generation.wrapping_add(1);
                let request = warden::SetMailLevel(fd, level, file.generation);
                current.deputy().tell_warden(request)?;
            }
        }
        current.collect_signals()
    }

    /// Makes reads and writes at home block until the process has a host.
    pub(super) fn block_placeholders(&mut self, current: &mut Current) -> io::Result<()> {
        match self.is_empty() {
            true => Ok(()),
            false => self.set_levels(current, |file| if file.is_outgoing() { FULL } else { 0 }),
        }
    }

    /// Has the warden make the mailbox readable at home, and send `SIGIO` if requested.
    pub(super) fn wake_pollers(&mut self, task: &Task, signal: bool) {
        if let Some(&fd) = self.own_fds(task).first()
            && let Some(file) = self.file_mut(task, fd)
        {
            file.level = None;
            task.control().send(&FromHost::Mail {
                pid: task.home().pid,
                fd: fd.0,
                turn: file.generation.into(),
                signal,
            });
        }
    }
}
