//! Programs that poll descriptors of messages: home's kernel does that, by pipes that look as what they stand for.

use std::io;

use crate::guest::descriptors::Lives;
use crate::guest::process::Guest;
use crate::sys::abi;
use crate::sys::plug;
use crate::sys::seccomp::Notification;
use crate::syscall::streams::{MOST_POLLED, Polled, selected};
use crate::wire::ctl::{MAIL_FILL, MAIL_PLUG};
use crate::wire::mail::Plug;

/// The third argument of [`MAIL_FILL`] has a descriptor, bytes and a turn.
const BYTES_AT: u32 = 32;
const TURN_AT: u32 = 48;

impl Guest {
    /// Before a call that waits for descriptors: those of messages look as they are.
    pub(super) fn show_mail(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let begins = nr == abi::SYS_EPOLL_CTL && self.is_end(args[2] as i32);
        self.post.is_end_watched |= begins;
        let sends = match nr {
            abi::SYS_EPOLL_CTL => begins,
            abi::SYS_POLL | abi::SYS_PPOLL => self.polls_end(t, args[0], args[1]),
            abi::SYS_SELECT | abi::SYS_PSELECT6 => self.selects_end(t, args[0], args[2]),
            abi::SYS_EPOLL_WAIT | abi::SYS_EPOLL_PWAIT | abi::SYS_EPOLL_PWAIT2 => {
                self.post.is_end_watched
            }
            _ => return Ok(()),
        };
        if sends {
            self.have_ends_alone(t, begins)?;
        }
        self.post.is_polled = true;
        self.post.contact.seek();
        let readable = self.post.office.as_ref().is_some_and(|office| {
            let state = office.state();
            let mailbox = state.reception.mailbox.as_ref();
            mailbox.is_some_and(|mailbox| mailbox.is_readable())
        });
        self.fill_plugs(t, |what, shared| match what {
            Plug::Mailbox(_) => u16::from(readable),
            Plug::To(_) if sends && !shared => 0,
            Plug::To(_) => plug::FULL as u16,
        })
    }

    fn polls_end(&self, t: usize, at: u64, count: u64) -> bool {
        let count = count.min(MOST_POLLED);
        let polled = Polled::list(&self.memory(t), at, count).unwrap_or_default();
        polled.iter().any(|one| self.is_end(one.fd))
    }

    fn selects_end(&self, t: usize, count: u64, writes: u64) -> bool {
        let count = count.min(MOST_POLLED);
        let selected = selected(&self.memory(t), count, &[writes]).unwrap_or_default();
        selected.into_iter().any(|fd| self.is_end(fd))
    }

    /// What another process has as well stays full: that one may be at home, without a host, where it must wait before it writes. So this process gets
    /// descriptors of its own. Those that an epoll watches cannot be others; `begins`: it is about to.
    fn have_ends_alone(&mut self, t: usize, begins: bool) -> io::Result<()> {
        let shared = self.post.plugs.iter().filter(|(_, held)| held.is_shared);
        let ends = shared.filter_map(|(inode, held)| match held.what {
            Plug::To(to) if begins || !self.post.is_end_watched => Some((*inode, to)),
            _ => None,
        });
        for (inode, to) in ends.collect::<Vec<_>>() {
            let deputy = &mut self.threads[t].deputy;
            let new = deputy.ask_warden(MAIL_PLUG, 1, to.into())?;
            if new < 0 {
                continue;
            }
            let Some(other) = plug::inode(&deputy.file_behind(new as i32)?) else {
                continue;
            };
            let same = self.descriptors.plugs().filter(|(_, of)| *of == inode);
            for (fd, _) in same.collect::<Vec<_>>() {
                self.descriptors.settle(fd, Lives::Plug(other));
                let closes = deputy.call(abi::SYS_FCNTL, [fd as u64, abi::F_GETFD, 0, 0, 0, 0])?;
                let flags = if closes == 1 { abi::O_CLOEXEC } else { 0 };
                deputy.call(abi::SYS_DUP3, [new as u64, fd as u64, flags, 0, 0, 0])?;
            }
            deputy.call(abi::SYS_CLOSE, [new as u64, 0, 0, 0, 0, 0])?;

            if let Some(mut held) = self.post.plugs.remove(&inode) {
                (held.is_shared, held.bytes) = (false, None);
                self.post.plugs.insert(other, held);
            }
        }
        self.take_queued_signals(t)
    }

    /// Has each of them hold so many bytes, by what it is and whether others have it.
    fn fill_plugs(&mut self, t: usize, wanted: impl Fn(Plug, bool) -> u16) -> io::Result<()> {
        let fds = self.descriptors.plugs();
        for (fd, inode) in fds.collect::<Vec<_>>() {
            let Some(held) = self.post.plugs.get_mut(&inode) else {
                continue;
            };
            let bytes = wanted(held.what, held.is_shared);
            if held.bytes == Some(bytes) {
                continue;
            }
            held.turn = held.turn.wrapping_add(1);
            held.bytes = Some(bytes);
            let about = u64::from(fd as u32)
                | u64::from(bytes) << BYTES_AT
                | u64::from(held.turn) << TURN_AT;
            self.threads[t].deputy.ask_warden(MAIL_FILL, 1, about)?;
        }
        self.take_queued_signals(t)
    }

    /// A child is about to be made, which has the same ends.
    pub fn shares_ends(&mut self, t: usize) -> io::Result<()> {
        let plugs = self.post.plugs.values_mut();
        plugs.for_each(|held| held.is_shared = true);
        self.fill_ends(t)
    }

    /// Whoever writes to ends at home waits until he has a host, and so does whoever reads the mailbox.
    pub(super) fn fill_ends(&mut self, t: usize) -> io::Result<()> {
        if self.post.is_empty() {
            return Ok(());
        }
        self.fill_plugs(t, |what, _| match what {
            Plug::Mailbox(_) => 0,
            Plug::To(_) => plug::FULL as u16,
        })
    }
}
