//! Messages between processes, as far as home has to do with them: a process that has a mailbox, or sends, is given a host, if need be on this node;
//! and senders are told where that is.

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use crate::home::warden::crowd::next_look;
use crate::home::warden::post::Letter;
use crate::home::warden::proc::{Moving, Proc};
use crate::home::warden::state::Warden;
use crate::mail::names;
use crate::sys::abi::{EACCES, EINVAL, EMFILE, ESRCH, SIGIO};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{plug, procfs, stub, unix};
use crate::wire;
use crate::wire::channel::Token;
use crate::wire::control::{Frozen, Place, Target, ToMosd};
use crate::wire::ctl::{MAIL_FILL, MAIL_PLUG, ToHost};
use crate::wire::frame::write_frame;
use crate::wire::mail::{Address, Lead, Plug, Sender, Stream};

/// A program that sends by other descriptors than 0 to 2 may have inherited them and never use them: it gets a host if it runs for so long.
const LASTS: Duration = Duration::from_millis(200);
/// The first descriptor that is not a standard one.
const OTHERS: i32 = 3;

impl Warden {
    /// An open of a mailbox, or of an end to one, by a process that has no host: it is made again where it has.
    pub(super) fn opens_mail(
        &mut self,
        notification: &Notification,
        pid: i32,
        path: &[u8],
    ) -> Option<Response> {
        if names::parse(path).is_none() {
            return Some(Response::Continue);
        }
        self.know(pid);
        self.seen_at(pid, stub::is_inside(notification.ip));
        if self.procs.get(&pid).is_none_or(|proc| proc.native) {
            return Some(Response::Continue);
        }
        self.asks_for(notification, pid, Target::Hosted)
    }

    /// What the host of process `pid` asks by its deputy.
    pub(super) fn host_of_mail_asks(
        &mut self,
        notification: &Notification,
        (pid, name): (i32, &str),
        (mode, value): (u32, u64),
    ) -> Response {
        let answer = match name {
            MAIL_PLUG => self.new_plug(notification, pid, (mode, value)),
            MAIL_FILL => self.fill_plug(pid, value),
            _ if mode == 1 => {
                self.post.parked.remove(&pid);
                Ok(0)
            }
            _ => unix::memfd(c"mos-mail").and_then(|file| {
                let fd = self.listener.add_fd(notification.id, file.as_fd())?;
                self.post.parked.insert(pid, file);
                Ok(fd)
            }),
        };
        match answer {
            Ok(value) => Response::Value(value.into()),
            Err(error) => Response::Error(error.raw_os_error().unwrap_or(EMFILE)),
        }
    }

    fn new_plug(
        &mut self,
        notification: &Notification,
        pid: i32,
        (mode, value): (u32, u64),
    ) -> std::io::Result<i32> {
        let (what, bytes) = match mode {
            1 => (Plug::To(Address::from(value)), plug::FULL),
            _ => (Plug::Mailbox(pid), 0),
        };
        let (pipe, inode) = plug::make(bytes)?;
        let fd = self.listener.add_fd(notification.id, pipe.as_fd())?;
        self.post.plugs.insert(inode, what);
        self.post.looks_soon();
        if mode != 1 {
            self.to_mosd(&ToMosd::Mailbox { pid });
        }
        Ok(fd)
    }

    /// The value has the descriptor, how many bytes it is to have, and which time this is.
    fn fill_plug(&mut self, pid: i32, value: u64) -> std::io::Result<i32> {
        let (fd, bytes, turn) = (value as i32, (value >> 32) as u16, (value >> 48) as u16);
        let inode = plug::inode(&procfs::descriptor(pid, fd)?);
        let known = inode.filter(|inode| self.post.plugs.contains_key(inode));
        let Some(inode) = known.filter(|_| usize::from(bytes) <= plug::FULL) else {
            return Err(std::io::Error::from_raw_os_error(EINVAL));
        };
        self.post.turns.insert(inode, turn);
        plug::fill(pid, fd, bytes.into(), false).map(|()| 0)
    }

    /// A message has come: who waits for it here is woken.
    pub(super) fn mail_came(&self, pid: i32, (fd, turn): (i32, u32), signal: bool) {
        let inode = procfs::descriptor(pid, fd).ok();
        let inode = inode.and_then(|name| plug::inode(&name));
        let is_last = |inode| self.post.turns.get(&inode).copied() == Some(turn as u16);
        if inode.is_some_and(is_last)
            && let Err(error) = plug::fill(pid, fd, 1, true)
        {
            log::debug!("who waits for messages of {pid} is not woken: {error}");
        }
        if signal && unix::kill(pid, SIGIO).is_err() {
            log::debug!("{pid} ended before its signal");
        }
    }

    /// Those that have mailboxes, for a new mosd.
    pub(super) fn tell_mailboxes(&mut self) {
        let plugs = self.post.plugs.values();
        let owners = plugs.filter_map(|plug| match plug {
            Plug::Mailbox(pid) => Some(*pid),
            Plug::To(_) => None,
        });
        for pid in owners.collect::<Vec<i32>>() {
            self.to_mosd(&ToMosd::Mailbox { pid });
        }
    }

    /// A sender looks for the mailbox of a process.
    pub(super) fn add_letter(
        &mut self,
        pid: i32,
        (stream, from): (Stream, Sender),
        asker: TcpStream,
    ) {
        if asker.set_nonblocking(true).is_err() {
            return;
        }
        self.post.letters.push(Letter {
            asker,
            pid,
            stream,
            from,
            told: None,
        });
        self.post.looks_soon();
        self.deliver(pid);
    }

    /// Tells the host of a process who wants to connect to its mailbox. Without a host they wait until there is one.
    pub(super) fn deliver(&mut self, pid: i32) {
        let proc = self.procs.get(&pid).map(|proc| (proc.place, proc.ctl));
        let Some((Place::Away(_), Some(ctl))) = proc else {
            if !self.alive(pid) {
                let lead = Lead::Nobody { errno: ESRCH };
                self.answer_letters(&lead, |letter| letter.pid == pid);
            }
            return;
        };
        let letters = self.post.letters.iter_mut();
        let mut new = Vec::new();
        for letter in letters.filter(|letter| letter.pid == pid && letter.told != Some(ctl)) {
            letter.told = Some(ctl);
            let (stream, from) = (letter.stream, letter.from);
            new.push(ToHost::Letters { pid, stream, from });
        }
        for message in new {
            self.to_host(ctl, &message);
        }
    }

    /// The host of a process says whether its mailbox knows a sender.
    pub(super) fn mailbox_knows(&mut self, pid: i32, (stream, door): (Stream, Option<Token>)) {
        let lead = match (self.procs.get(&pid).map(|proc| proc.place), door) {
            (Some(Place::Away(node)), Some(door)) => {
                Lead::There(wire::mail::Doorway { node, door })
            }
            (Some(Place::Away(_)), None) => Lead::Nobody { errno: EACCES },
            _ => return,
        };
        self.answer_letters(&lead, |letter| letter.pid == pid && letter.stream == stream);
    }

    fn answer_letters(&mut self, lead: &Lead, which: impl Fn(&Letter) -> bool) {
        for mut letter in self.post.letters.extract_if(.., |letter| which(letter)) {
            // A sender that has moved asks again.
            let _ = write_frame(&mut letter.asker, lead);
        }
    }

    /// Process `pid` has a host: what it had here is with that.
    pub(super) fn has_host(&mut self, pid: i32) {
        self.post.parked.remove(&pid);
        self.post.since.remove(&pid);
        self.deliver(pid);
    }

    /// When [`Warden::look_for_mail`] is due.
    pub(super) fn looks_for_mail_at(&self) -> Option<Instant> {
        self.post.look_at
    }

    /// Gives a host to processes that need one for their messages.
    pub(super) fn look_for_mail(&mut self, now: Instant) {
        if self.post.look_at.is_none_or(|at| now < at) {
            return;
        }
        let begun = Instant::now();
        self.refresh();
        let (mut used, mut all_have_hosts) = (Vec::new(), true);
        let pids: Vec<i32> = self.procs.keys().copied().collect();
        for pid in pids {
            let plugs = self.plugs_of(pid);
            used.extend(plugs.iter().map(|(_, inode)| *inode));
            let is_away = |proc: &Proc| proc.place != Place::Home && proc.ctl.is_some();
            all_have_hosts &= plugs.is_empty() || self.procs.get(&pid).is_some_and(is_away);
            if self.needs_host(pid, &plugs, now) {
                self.order(pid, Moving::new(None, Target::Hosted));
            }
        }
        self.post.plugs.retain(|inode, _| used.contains(inode));
        self.post.turns.retain(|inode, _| used.contains(inode));
        let gone: Vec<i32> = self.post.letters.iter().map(|letter| letter.pid).collect();
        gone.into_iter().for_each(|pid| self.deliver(pid));
        let goes_on = !self.post.plugs.is_empty() || !self.post.letters.is_empty();
        let period = self.post.period(all_have_hosts);
        self.post.look_at = goes_on.then(|| next_look(begun, period));
    }

    /// Descriptors of a process that stand for its messages, and their inodes.
    fn plugs_of(&self, pid: i32) -> Vec<(i32, u64)> {
        let pipes = plug::pipes(pid).into_iter().flatten();
        pipes
            .filter(|(_, inode)| match self.post.plugs.get(inode) {
                Some(Plug::Mailbox(owner)) => *owner == pid,
                other => other.is_some(),
            })
            .collect()
    }

    fn needs_host(&mut self, pid: i32, plugs: &[(i32, u64)], now: Instant) -> bool {
        let idle = |proc: &Proc| {
            proc.place == Place::Home
                && proc.moving.is_none()
                && proc.frozen == Frozen::No
                && !proc.native
        };
        if plugs.is_empty() || self.is_held(pid) || !self.procs.get(&pid).is_some_and(idle) {
            self.post.since.remove(&pid);
            return false;
        }
        let since = *self.post.since.entry(pid).or_insert(now);
        let is_sure =
            self.post.parked.contains_key(&pid) || plugs.iter().any(|(fd, _)| *fd < OTHERS);
        is_sure || now >= since + LASTS
    }

    /// Where a process goes that is ordered home: one that has to do with messages gets a host here.
    pub(super) fn with_host(&self, pid: i32, to: Target) -> Target {
        let is_away = |proc: &Proc| proc.place != Place::Home;
        let away = self.procs.get(&pid).is_some_and(is_away);
        match to {
            Target::Home if away && !self.mail_of(pid).is_empty() => Target::Hosted,
            other => other,
        }
    }

    /// What a mover takes along of them.
    pub(super) fn mail_of(&self, pid: i32) -> Vec<(u64, Plug)> {
        if self.post.plugs.is_empty() {
            return Vec::new();
        }
        let plugs = self.plugs_of(pid).into_iter();
        let what = plugs.filter_map(|(_, inode)| Some((inode, *self.post.plugs.get(&inode)?)));
        what.collect()
    }
}
