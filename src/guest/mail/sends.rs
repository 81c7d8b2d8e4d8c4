//! Messages that a guest sends, and the flags of its descriptors.

use std::io;

use crate::guest::post::office::Sent;
use crate::guest::process::Guest;
use crate::mail::{Address, MOST_BYTES};
use crate::sys::abi::{self, EFAULT, EINVAL};
use crate::sys::seccomp::Notification;
use crate::syscall::streams::Parts;

impl Guest {
    /// Sends what is in these parts of the guest's memory as one message.
    pub(super) fn send_mail(
        &mut self,
        t: usize,
        notification: &Notification,
        to: (Address, bool),
        parts: &Parts,
    ) -> io::Result<()> {
        if self.signals_first(t, notification)? {
            return Ok(());
        }
        let len = parts.len();
        if len > MOST_BYTES {
            return self.complete(t, notification, -i64::from(EINVAL));
        }
        let (office, memory) = (self.office()?, self.memory(t));
        let text = || {
            let mut text = vec![0; len as usize];
            parts
                .fetch(&memory, 0, &mut text)
                .map_or(Err(EFAULT), |()| Ok(text))
        };
        match office.send(to.0, (len, to.1), text) {
            Sent::Yes => {
                self.post.contact.make();
                self.complete_transfer(t, notification, len as i64)
            }
            Sent::No(errno) => self.complete(t, notification, -i64::from(errno)),
            Sent::Later => self.await_mail(t, notification),
        }
    }

    /// `fcntl` of flags that the host keeps; false if it is of another kind.
    pub(super) fn mail_flags(
        &mut self,
        t: usize,
        notification: &Notification,
        fd: i32,
    ) -> io::Result<bool> {
        let [_, request, value, ..] = notification.args;
        let result = match request {
            abi::F_GETFL => {
                let (sends, impatient) = (self.is_end(fd), self.is_impatient(fd));
                i64::from(sends) | if impatient { abi::O_NONBLOCK as i64 } else { 0 }
            }
            abi::F_SETFL => {
                self.set_impatient(fd, value & abi::O_NONBLOCK != 0);
                0
            }
            _ => return Ok(false),
        };
        self.complete(t, notification, result).map(|()| true)
    }

    pub(super) fn set_impatient(&mut self, fd: i32, impatient: bool) {
        if let Some(held) = self.plug_mut(fd) {
            held.impatient = impatient;
        }
    }

    /// Whether calls on a descriptor do not wait.
    pub(super) fn is_impatient(&self, fd: i32) -> bool {
        self.plug(fd).is_some_and(|held| held.impatient)
    }
}
