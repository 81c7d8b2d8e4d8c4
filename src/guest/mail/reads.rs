//! Messages that a guest reads, and what it says of those that it wants.

use std::io;

use crate::guest::process::Guest;
use crate::mail::filter::{Filter, MOST_STORED, SIZE};
use crate::mail::mailbox::Reading;
use crate::sys::abi::{self, EAGAIN, EBADF, EFAULT, EINVAL, ENODATA};
use crate::sys::mem::word64;
use crate::sys::seccomp::Notification;
use crate::syscall::GuestMemory;
use crate::syscall::streams::Parts;
use crate::wire::mail::Plug;

/// Requests of `mosix.h`.
const INTERESTED: u64 = 0x8985;
const STORE_INTERESTS: u64 = 0x8986;
const WHICH: u64 = 0x8987;
const FIONBIO: u64 = 0x5421;
/// The count of a read that only looks.
const LOOKS: u64 = u64::MAX;

impl Guest {
    /// Reads a message into these parts of the guest's memory.
    pub(super) fn read_mail(
        &mut self,
        t: usize,
        notification: &Notification,
        parts: &Parts,
    ) -> io::Result<()> {
        if self.signals_first(t, notification)? {
            return Ok(());
        }
        let fd = notification.args[0] as i32;
        let looks = notification.nr as u64 == abi::SYS_READ && parts.len() == LOOKS;
        let room = parts.len();
        if room == 0 || !looks && room > i64::MAX as u64 {
            return self.complete(t, notification, -i64::from(EINVAL));
        }
        let filter = match self.filter(t) {
            Ok(filter) => filter,
            Err(errno) => return self.complete(t, notification, -i64::from(errno)),
        };
        let office = self.office()?;
        let mut state = office.state();
        office.attend(&mut state);
        let settled = state.is_settled();
        let mailbox = state.reception.mailbox.as_ref();
        let impatient =
            looks || self.is_impatient(fd) || mailbox.is_some_and(|one| one.flags.is_impatient());
        let result = match &mut state.reception.mailbox {
            None => -i64::from(EBADF),
            Some(mailbox) => match mailbox.read(&filter, room as usize) {
                Reading::Text(_, at) if looks => mailbox.has_seen(at) as i64,
                Reading::Text(text, at) => match parts.store(&self.memory(t), text).is_ok() {
                    true => {
                        let len = text.len() as i64;
                        mailbox.has_read(at, filter.keeps);
                        len
                    }
                    false => -i64::from(EFAULT),
                },
                Reading::End => 0,
                Reading::Unfit => -i64::from(ENODATA),
                // What it has sent to itself comes first.
                Reading::Nothing if impatient && settled => -i64::from(EAGAIN),
                Reading::Nothing => {
                    if impatient {
                        office.ask_what_has_come(&mut state);
                    }
                    state.is_awaited = true;
                    drop(state);
                    return self.await_mail(t, notification);
                }
            },
        };
        // There may be room for others now.
        state.reception.share();
        state.answer_senders();
        if state.is_behind() {
            office.wake();
        }
        drop(state);
        self.post.contact.make();
        self.complete_transfer(t, notification, result)
    }

    /// What the program wants now: it may have changed its filter since the last read.
    fn filter(&self, t: usize) -> Result<Filter, i32> {
        match self.post.filter {
            0 => Ok(Filter::default()),
            at => self.filter_at(t, at),
        }
    }

    fn filter_at(&self, t: usize, at: u64) -> Result<Filter, i32> {
        let mut bytes = [0; SIZE];
        self.memory(t).read(at, &mut bytes).map_err(|_| EFAULT)?;
        Filter::parse(&bytes).map_err(|_| EINVAL)
    }

    /// `ioctl` on a descriptor of messages; false if it is for home.
    pub(super) fn mail_ioctl(
        &mut self,
        t: usize,
        notification: &Notification,
        fd: i32,
    ) -> io::Result<bool> {
        let [_, request, at, ..] = notification.args;
        if let Some(office) = &self.post.office
            && !office.is_settled()
        {
            return self.await_mail(t, notification).map(|()| true);
        }
        let held = self.plug(fd);
        let is_mailbox = held.is_some_and(|held| matches!(held.what, Plug::Mailbox(_)));
        let result = match request {
            FIONBIO => {
                let mut value = [0; 4];
                match self.memory(t).read(at, &mut value) {
                    Ok(()) => {
                        self.set_impatient(fd, value != [0; 4]);
                        0
                    }
                    Err(_) => -i64::from(EFAULT),
                }
            }
            INTERESTED if is_mailbox => std::mem::replace(&mut self.post.filter, at) as i64,
            STORE_INTERESTS if is_mailbox => match self.store_filters(t, at)? {
                Ok(()) => 0,
                Err(errno) => -i64::from(errno),
            },
            WHICH if is_mailbox => self.which_filters(t, at)?,
            abi::FIONREAD if is_mailbox => {
                let next = self.next_length(t)?;
                match self.memory(t).write(at, &next.to_le_bytes()) {
                    Ok(()) => 0,
                    Err(_) => -i64::from(EFAULT),
                }
            }
            _ => return Ok(false),
        };
        self.complete(t, notification, result).map(|()| true)
    }

    /// The length of the message that a read would get, 0 if there is none.
    fn next_length(&mut self, t: usize) -> io::Result<i32> {
        let filter = self.filter(t).unwrap_or_default();
        let office = self.office()?;
        let state = office.state();
        let mailbox = state.reception.mailbox.as_ref();
        let next = mailbox.map(|mailbox| mailbox.read(&filter, usize::MAX));
        Ok(match next {
            Some(Reading::Text(text, _)) => text.len() as i32,
            _ => 0,
        })
    }

    fn store_filters(&mut self, t: usize, at: u64) -> io::Result<Result<(), i32>> {
        let mut head = [0; 16];
        if self.memory(t).read(at, &mut head).is_err() {
            return Ok(Err(EFAULT));
        }
        let (count, first) = (word64(&head, 0), word64(&head, 8));
        if count > MOST_STORED {
            return Ok(Err(EINVAL));
        }
        let places = (first..).step_by(SIZE).take(count as usize);
        let filters = places.map(|at| Ok(self.filter_at(t, at)?.stored()));
        let filters: Result<Vec<Filter>, i32> = filters.collect();
        let office = self.office()?;
        Ok(filters.map(|filters| {
            if let Some(mailbox) = &mut office.state().reception.mailbox {
                mailbox.stored = filters;
            }
        }))
    }

    fn which_filters(&mut self, t: usize, at: u64) -> io::Result<i64> {
        let office = self.office()?;
        let state = office.state();
        let Some(mailbox) = &state.reception.mailbox else {
            return Ok(-i64::from(EBADF));
        };
        let bits = mailbox.which();
        match bits.is_empty() || self.memory(t).write(at, &bits).is_ok() {
            true => Ok(mailbox.stored.len() as i64),
            false => Ok(-i64::from(EFAULT)),
        }
    }
}
