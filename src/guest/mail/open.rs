//! Opens of mailboxes, of ends to them, and of what is told of the last message.

use std::io;
use std::sync::Arc;

use crate::config::{Named, Paths};
use crate::guest::descriptors::Lives;
use crate::guest::post::PlugState;
use crate::guest::post::office::Office;
use crate::guest::post::serve::Served;
use crate::guest::process::Guest;
use crate::mail::carried::Carried;
use crate::mail::mailbox::{Flags, Mailbox};
use crate::mail::names::{self, Name};
use crate::mail::{Address, MOST_ENDS, Sender};
use crate::sys::abi::{self, EINVAL, EMFILE, ENOENT, ENOMEM};
use crate::sys::plug;
use crate::sys::process::random;
use crate::sys::seccomp::Notification;
use crate::syscall::GuestMemory;
use crate::wire::channel::TOKEN_LEN;
use crate::wire::client::Client;
use crate::wire::ctl::{FromHost, MAIL_PLUG};
use crate::wire::mail::{Plug, Stream};

const WRITES: u64 = 1;
const LONGEST: usize = 64;

impl Guest {
    /// Opens a name of messages; false if it is another one.
    pub(super) fn open_mail(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let [path, flags, value] = match nr {
            abi::SYS_OPENAT => [args[1], args[2], args[3]],
            _ => [args[0], args[1], args[2]],
        };
        if self.post.is_empty() && flags & (abi::O_CREAT | WRITES) == 0 {
            return Ok(false);
        }
        let Ok(path) = self.memory(t).read_cstr(path, LONGEST) else {
            return Ok(false);
        };
        let path = path.strip_suffix(&[0]).unwrap_or_default();
        if let Some(told) = self.told_of_last(path) {
            return self.complete(t, notification, told).map(|()| true);
        }
        let result = match names::parse(path) {
            Some(Name::Own) if flags & abi::O_CREAT != 0 => self.open_mailbox(t, flags, value)?,
            Some(Name::Of(_)) if flags & WRITES == 0 => Err(EINVAL),
            Some(Name::Of(to)) => self.open_end(t, flags, to)?,
            _ => return Ok(false),
        };
        let result = result.map_or_else(|errno| -i64::from(errno), i64::from);
        self.take_queued_signals(t)?;
        self.complete(t, notification, result).map(|()| true)
    }

    /// Names whose value is told of the message that was read last.
    fn told_of_last(&self, path: &[u8]) -> Option<i64> {
        let name = std::str::from_utf8(path).ok()?.strip_prefix("/proc/")?;
        let (who, name) = name.split_once('/')?;
        if who != "self" && who.parse() != Ok(self.home_pid()) {
            return None;
        }
        let office = self.post.office.as_ref()?;
        let seen = office.state().reception.mailbox.as_ref()?.seen;
        let of = |node| i64::from(u32::from(node));
        let value = match name {
            "sender_home" => seen.map(|seen| of(seen.from.home)),
            "sender_pid" => seen.map(|seen| i64::from(seen.from.pid)),
            "sender_location" => seen.map(|seen| of(seen.location)),
            "message_length" => seen.map(|seen| seen.length as i64),
            _ => return None,
        };
        Some(value.unwrap_or(-i64::from(ENOENT)))
    }

    fn open_mailbox(&mut self, t: usize, flags: u64, value: u64) -> io::Result<Result<i32, i32>> {
        let Some(of_mailbox) = Flags::of(value & u64::from(u32::MAX)) else {
            return Ok(Err(EINVAL));
        };
        let open = self.mailboxes().next();
        if let Some(fd) = open {
            let office = self.office()?;
            let mut state = office.state();
            if let Some(mailbox) = &mut state.reception.mailbox {
                mailbox.reopen(of_mailbox);
            }
            state.reception.share();
            state.answer_senders();
            return Ok(Ok(fd));
        }
        let owner = self.as_sender();
        let opened = self.new_plug(t, flags, (Plug::Mailbox(owner.address.pid), 2, 0))?;
        if opened.is_ok() {
            let (office, mut door) = (self.office()?, [0; TOKEN_LEN]);
            random(&mut door)?;
            let mut state = office.state();
            state.reception.mailbox = Some(Mailbox::new(owner, of_mailbox));
            state.door = Some(door);
            drop(state);
            office.wake();
        }
        Ok(opened)
    }

    fn open_end(&mut self, t: usize, flags: u64, to: Address) -> io::Result<Result<i32, i32>> {
        if self.ends().count() >= MOST_ENDS {
            return Ok(Err(EMFILE));
        }
        let home = match to.home.is_unspecified() || to.home == self.meta.seat.home.node {
            true => Some(self.meta.seat.home.node),
            false => {
                Client::node(&Paths::from_env(), Named::Address(to.home)).map(|node| node.name)
            }
        };
        let Some(home) = home else {
            return Ok(Err(ENOENT));
        };
        let to = Address { home, ..to };
        self.new_plug(t, flags, (Plug::To(to), 1, to.into()))
    }

    /// Has home make a descriptor for this.
    fn new_plug(
        &mut self,
        t: usize,
        flags: u64,
        (what, mode, about): (Plug, u64, u64),
    ) -> io::Result<Result<i32, i32>> {
        let deputy = &mut self.threads[t].deputy;
        let fd = deputy.ask_warden(MAIL_PLUG, mode, about)?;
        if fd < 0 {
            return Ok(Err(-fd as i32));
        }
        let fd = fd as i32;
        if flags & abi::O_CLOEXEC != 0 {
            deputy.call(
                abi::SYS_FCNTL,
                [fd as u64, abi::F_SETFD, abi::FD_CLOEXEC, 0, 0, 0],
            )?;
        }
        let Some(inode) = plug::inode(&deputy.file_behind(fd)?) else {
            return Ok(Err(ENOMEM));
        };
        let held = PlugState {
            what,
            impatient: flags & abi::O_NONBLOCK != 0,
            bytes: None,
            turn: 0,
            is_shared: false,
        };
        self.post.plugs.insert(inode, held);
        self.descriptors.settle(fd, Lives::Plug(inode));
        Ok(Ok(fd))
    }

    fn as_sender(&self) -> Sender {
        let home = &self.meta.seat.home;
        let address = Address {
            home: home.node,
            pid: home.pid,
        };
        Sender {
            address,
            uid: home.uid,
            gid: home.gid,
        }
    }

    /// Where its messages are.
    pub(super) fn office(&mut self) -> io::Result<Arc<Office>> {
        self.office_with(Carried::default())
    }

    /// The same, with what has come from elsewhere if it is new.
    pub(super) fn office_with(&mut self, carried: Carried) -> io::Result<Arc<Office>> {
        if let Some(office) = &self.post.office {
            return Ok(Arc::clone(office));
        }
        let here = (self.as_sender(), self.machine.me, self.machine.port);
        let office = Arc::new(Office::new(here, carried)?);
        Served::begin(Arc::clone(&office))?;
        self.post.office = Some(Arc::clone(&office));
        Ok(office)
    }

    /// Somebody wants to send, as the warden says.
    pub fn meet_sender(&mut self, stream: Stream, from: Sender) {
        let door = self.post.office.as_ref().and_then(|office| {
            let mut state = office.state();
            state.reception.introduce(stream, from);
            state.door
        });
        let pid = self.home_pid();
        self.tell(&FromHost::Knows { pid, stream, door });
    }
}
