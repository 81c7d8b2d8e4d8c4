//! Calls by which a guest sends and receives messages (`direct_communication(7)`). Its host makes them; home only has descriptors that stand for them.

mod follow;
mod lanes;
mod leave;
mod open;
mod polls;
mod reads;
mod sends;

use std::io;

use crate::guest::inbox::Inbox;
use crate::guest::mutex::lock;
use crate::guest::post::connection::Attended;
use crate::guest::process::Guest;
use crate::guest::thread::Phase;
use crate::sys::abi::{self, EINVAL, ERESTARTSYS};
use crate::sys::poll::Source;
use crate::sys::seccomp::Notification;
use crate::syscall::interrupted::codes::unheard_code;
use crate::syscall::segments;
use crate::syscall::streams::Parts;
use crate::wire::ctl::FromHost;
use crate::wire::mail::Plug;

/// Calls of which nobody but the process learns: they need not wait until what it has sent has arrived.
const OWN: [u64; 13] = [
    abi::SYS_RT_SIGRETURN,
    abi::SYS_RT_SIGACTION,
    abi::SYS_RT_SIGPROCMASK,
    abi::SYS_SIGALTSTACK,
    abi::SYS_MMAP,
    abi::SYS_MUNMAP,
    abi::SYS_MPROTECT,
    abi::SYS_MREMAP,
    abi::SYS_MADVISE,
    abi::SYS_BRK,
    abi::SYS_FUTEX,
    abi::SYS_NANOSLEEP,
    abi::SYS_CLOCK_NANOSLEEP,
];
/// Calls that move data in ways that messages do not know.
const OTHERS: [u64; 9] = [
    abi::SYS_PREADV,
    abi::SYS_PREADV2,
    abi::SYS_PWRITEV,
    abi::SYS_PWRITEV2,
    abi::SYS_SENDFILE,
    abi::SYS_SPLICE,
    abi::SYS_TEE,
    abi::SYS_VMSPLICE,
    abi::SYS_COPY_FILE_RANGE,
];

impl Guest {
    /// Makes a call that has to do with messages. False: it is another one, and nothing that was sent is on its way any more.
    pub fn mail_call(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        if matches!(nr, abi::SYS_OPEN | abi::SYS_OPENAT) && self.open_mail(t, notification)? {
            return Ok(true);
        }
        if self.post.is_empty() {
            return Ok(false);
        }
        let fd = args[0] as i32;
        if let Some(held) = self.plug(fd).copied() {
            let done = match (nr, held.what) {
                (abi::SYS_READ, Plug::Mailbox(_)) => {
                    self.read_mail(t, notification, &Parts(vec![(args[1], args[2])]))
                }
                (abi::SYS_READV, Plug::Mailbox(_)) => match self.parts(t, args) {
                    Some(parts) => self.read_mail(t, notification, &parts),
                    None => self.complete(t, notification, -i64::from(EINVAL)),
                },
                (abi::SYS_WRITE, Plug::To(to)) => {
                    let parts = Parts(vec![(args[1], args[2])]);
                    self.send_mail(t, notification, (to, held.impatient), &parts)
                }
                (abi::SYS_WRITEV, Plug::To(to)) => match self.parts(t, args) {
                    Some(parts) => self.send_mail(t, notification, (to, held.impatient), &parts),
                    None => self.complete(t, notification, -i64::from(EINVAL)),
                },
                (abi::SYS_READ | abi::SYS_READV | abi::SYS_WRITE | abi::SYS_WRITEV, _) => {
                    self.complete(t, notification, -i64::from(abi::EBADF))
                }
                (abi::SYS_IOCTL, _) => return self.mail_ioctl(t, notification, fd),
                (abi::SYS_FCNTL, _) if self.mail_flags(t, notification, fd)? => Ok(()),
                _ if OTHERS.contains(&nr) => self.complete(t, notification, -i64::from(EINVAL)),
                _ => return self.before_others(t, notification),
            };
            return done.map(|()| true);
        }
        self.before_others(t, notification)
    }

    fn parts(&self, t: usize, args: &[u64; 6]) -> Option<Parts> {
        segments(&self.memory(t), args[1], args[2]).map(Parts)
    }

    /// What others may learn of comes behind what was sent before. True: it waits for that.
    fn before_others(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let nr = notification.nr as u64;
        if !OWN.contains(&nr)
            && let Some(office) = &self.post.office
            && !office.is_settled()
        {
            self.await_mail(t, notification)?;
            return Ok(true);
        }
        self.show_mail(t, notification).map(|()| false)
    }

    /// The call is made again when something has come of messages.
    fn await_mail(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        self.threads[t].enter(Phase::Mail(*notification));
        self.post.contact.seek();
        if self.journey.is_leaving() || self.has_deliverable(t) {
            return self.interrupt_mail(t);
        }
        Ok(())
    }

    /// Ends a wait for messages: the call is made again, unless a handler is to run that has it fail.
    pub fn interrupt_mail(&mut self, t: usize) -> io::Result<()> {
        let Phase::Mail(notification) = *self.threads[t].phase() else {
            return Ok(());
        };
        let (nr, args) = (notification.nr as u64, &notification.args);
        let own = self.plug(args[0] as i32).is_some();
        let code = match nr {
            abi::SYS_READ | abi::SYS_READV | abi::SYS_WRITE | abi::SYS_WRITEV if own => {
                -ERESTARTSYS
            }
            _ => unheard_code(nr, args),
        };
        self.complete(t, &notification, code)
    }

    /// By which the guest's loop hears of messages.
    pub fn mail_source(&self) -> Source {
        let office = self.post.office.as_ref();
        office.map_or(Source::NONE, |office| office.news.source())
    }

    /// The connections that the guest's loop watches by itself, as long as the guest is busy with messages.
    pub fn attended(&self) -> Vec<Attended> {
        let office = self.post.office.as_ref();
        office.map_or_else(Vec::new, |office| office.state().attended())
    }

    /// The office has `rung`, or something has come by these connections: calls that wait for that are made again.
    pub fn mail_came(&mut self, rung: bool, ready: &[Source]) -> io::Result<()> {
        let Some(office) = self.post.office.clone() else {
            return Ok(());
        };
        if rung {
            Inbox::hush(&office.news);
        }
        office.hear(ready);
        let (has_news, signals, keeps_waiting) = {
            let mut state = office.state();
            let mailbox = state.reception.mailbox.as_ref();
            let signals = mailbox.is_some_and(|mailbox| mailbox.flags.signals());
            let keeps_waiting = state.reception.has_words();
            (std::mem::take(&mut state.has_news), signals, keeps_waiting)
        };
        if has_news || keeps_waiting {
            self.end_lanes()?;
        }
        if has_news {
            self.post.contact.make();
            if signals || self.post.is_polled {
                self.tell_of_mail(signals);
            }
        }
        for t in 0..self.threads.len() {
            if self.ending.is_some() || self.journey.is_leaving() {
                break;
            }
            if let Some(Phase::Mail(notification)) = self.threads.get(t).map(|one| one.phase()) {
                let notification = *notification;
                self.threads[t].enter(Phase::Running);
                self.inbox.put(notification);
            }
        }
        self.notified()
    }

    /// Wakes who polls the mailbox at home.
    fn tell_of_mail(&mut self, signal: bool) {
        let Some(fd) = self.mailboxes().next() else {
            return;
        };
        let pid = self.home_pid();
        let Some(held) = self.plug_mut(fd) else {
            return;
        };
        // It has been told so when it arrives there.
        held.bytes = None;
        let turn = held.turn.into();
        let message = FromHost::Mail {
            pid,
            fd,
            turn,
            signal,
        };
        lock(&self.desk).tell(&message);
    }
}
