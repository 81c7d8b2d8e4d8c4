//! How a shortcut begins: the host of a busy writer invites the reader's, and both take what is theirs off home.

use std::io;
use std::time::{Duration, Instant};

use crate::config::Optimization;
use crate::guest::descriptors::Lives;
use crate::guest::desk::shortcuts::Shortcut;
use crate::guest::post::connection::Connection;
use crate::guest::post::seek::enter;
use crate::guest::process::Guest;
use crate::guest::threads::open_high;
use crate::image::calls::Calls;
use crate::migrate::deputy::checked;
use crate::sys::errno::is_cut;
use crate::sys::mem::word32;
use crate::sys::{abi, unix};
use crate::syscall::streams::Transfer;
use crate::syscall::{Fds, PAST_WARDEN};
use crate::wire::bridge::is_far;
use crate::wire::codec;
use crate::wire::ctl::{BRIDGE, ENDS, OTHER_END};
use crate::wire::mail::Doorway;
use crate::wire::shortcut::{End, Ends, Key, Note, Promise, Says};

/// So long the guest stands still for a link. Where nodes cannot reach each other, the bytes keep going through home.
const CONNECTS: Duration = Duration::from_millis(100);
/// An invitation waits for so many times as long as the warden has taken to answer, besides the usual time.
const LOOKS: u32 = 4;

impl Guest {
    /// Before a transfer: follows an invitation for its descriptor, or sends one if that is written to a lot.
    pub(super) fn consider_shortcut(&mut self, t: usize, transfer: Transfer) -> io::Result<()> {
        if !Optimization::DirectStreams.is_enabled() {
            return Ok(());
        }
        let fd = transfer.fd;
        let invitation = self.desk().shortcuts.take_invitation(fd);
        if let Some(invitation) = invitation {
            return self.follow_invitation(t, fd, &invitation);
        }
        let is_plain = matches!(self.descriptors.lives(fd), Lives::Home);
        if transfer.reads || !is_plain || !(0..Fds::END).contains(&fd) {
            return Ok(());
        }
        let is_busy = self
            .descriptors
            .learn(fd)
            .writes
            .count(transfer.known_len());
        if !is_busy || self.desk().shortcuts.all.iter().any(Shortcut::is_awaited) {
            return Ok(());
        }
        self.descriptors.learn(fd).writes.tried();
        let asked = Instant::now();
        let Some(ends) = self.ends_of(t, fd)? else {
            return Ok(());
        };
        let key = unix::random_u64();
        let mut shortcut = Shortcut::new(key, self.home_pid(), ends, None);
        // The other host asks the same, which takes long where home has many processes.
        shortcut.looked.0 += asked.elapsed() * LOOKS;
        self.add_shortcut(shortcut);
        self.invite(t, key)
    }

    fn invite(&mut self, t: usize, key: Key) -> io::Result<()> {
        let opened = self.desk().open_door();
        let Ok(door) = opened else {
            return self.end_shortcuts(t, &[key]);
        };
        let doorway = Doorway {
            node: self.machine.me,
            door,
        };
        let note = self.on_shortcut(key, |one| {
            let (inode, fds) = (one.ends.inode, one.ends.other_fds.clone());
            one.note(Says::Invites {
                doorway,
                inode,
                fds,
            })
        })?;
        let mut desk = self.desk();
        desk.shortcuts.notes.push(note);
        desk.send_notes();
        Ok(())
    }

    fn follow_invitation(&mut self, t: usize, fd: i32, note: &Note) -> io::Result<()> {
        let Says::Invites { doorway, inode, .. } = &note.says else {
            return Ok(());
        };
        if let Some(own) = self.descriptors.shortcut(fd) {
            if !self.on_shortcut(own, |one| one.is_awaited())? {
                return Ok(());
            }
            // Both have invited: the lower number's holds. That may have come before the warden knew the other host.
            if note.from > self.home_pid() {
                return self.invite(t, own);
            }
            self.end_shortcuts(t, &[own])?;
        }
        // The other has kept its end to itself since it asked. What this one has done meanwhile only a new look tells.
        let is_it = |ends: &Ends| (ends.other, ends.inode) == (note.from, *inode);
        let Some(ends) = self.ends_of(t, fd)?.filter(is_it) else {
            return Ok(());
        };
        match enter(doorway, self.machine.port, CONNECTS).and_then(Connection::new) {
            Ok(link) => {
                self.add_shortcut(Shortcut::new(note.key, self.home_pid(), ends, Some(link)));
            }
            Err(error) => log::debug!("no shortcut to node {}: {error}", doorway.node),
        }
        Ok(())
    }

    /// What the warden says of a descriptor, if it may have a shortcut.
    fn ends_of(&mut self, t: usize, fd: i32) -> io::Result<Option<Ends>> {
        let mut told = None;
        if !self.descriptors.has_sent() && !self.is_file(t, fd as u64)? {
            let deputy = &mut self.threads[t].deputy;
            if let Ok(file) = checked(deputy.ask_warden(ENDS, 0, fd as u64)?) {
                told = deputy.read_all(file as i32)?.ok();
                deputy.raw_call(abi::SYS_CLOSE, [file, 0, 0, 0, 0, 0])?;
            }
        }
        self.take_queued_signals(t)?;
        let ends = told.and_then(|bytes| codec::decode::<Ends>(&bytes).ok());
        let is_plain = |fd: &i32| {
            matches!(self.descriptors.lives(*fd), Lives::Home)
                && !self.descriptors.hidden.contains(*fd)
        };
        // Transfers that are under way are waited for; another call might close or copy it.
        let is_fit =
            |ends: &Ends| ends.fds.iter().all(is_plain) && !self.is_changing(&ends.concerning());
        Ok(ends.filter(is_fit))
    }

    fn add_shortcut(&mut self, mut shortcut: Shortcut) {
        for fd in &shortcut.ends.fds {
            self.descriptors.settle(*fd, Lives::Shortcut(shortcut.key));
        }
        shortcut.flush();
        self.desk().shortcuts.all.push(shortcut);
    }

    /// Promises all that can be promised now. False: the shortcut has ended, and home has its bytes.
    pub(super) fn advance(&mut self, t: usize, key: Key) -> io::Result<bool> {
        let next = |one: &mut Shortcut| {
            let next = one.flow.next_promise().filter(|_| !one.is_awaited());
            next.map(|next| (next, one.ends.clone()))
        };
        while let Some((next, ends)) = self.on_shortcut(key, next)? {
            let is_kept = match next {
                Promise::Flushed if ends.own == End::Socket => {
                    self.bytes_at_home(t, ends.fds[0], abi::SIOCOUTQ)? == 0
                }
                Promise::Drained => self.drains(t, key, &ends)?,
                _ => !self.is_used_at_home(&ends.concerning()),
            };
            if !is_kept {
                break;
            }
            // It may have been ended while home was asked.
            let promise = |one: &mut Shortcut| {
                if !one.must_end() {
                    one.flow.promise(next);
                }
            };
            self.on_shortcut(key, promise)?;
            // Calls of other threads may wait for that.
            self.desk().shortcuts.has_news = true;
            if self.on_shortcut(key, |one| one.must_end())? {
                break;
            }
        }
        self.take_queued_signals(t)?;
        let must_end = self.on_shortcut(key, |one| one.must_end())?;
        if must_end {
            self.end_shortcuts(t, &[key])?;
        }
        Ok(!must_end)
    }

    /// Whether home has nothing left for this process, and can be given bytes again at the end.
    fn drains(&mut self, t: usize, key: Key, ends: &Ends) -> io::Result<bool> {
        let reads = ends.own != End::PipeToWrite;
        if self.is_used_at_home(&ends.concerning())
            || reads && self.bytes_at_home(t, ends.fds[0], abi::FIONREAD)? > 0
        {
            return Ok(false);
        }
        let opened = open_high(&mut self.threads[t].deputy, |deputy| match ends.own {
            End::Socket if is_far(ends.other) => {
                let about = key >> 32 << 32 | ends.fds[0] as u64;
                checked(deputy.ask_warden(BRIDGE, 0, about)?)
            }
            End::Socket => {
                let other = (ends.other as u64) << 32 | ends.other_fds[0] as u64;
                checked(deputy.ask_warden(OTHER_END, 0, other)?)
            }
            // With both ends in one, a write raises no signal whatever has become of the reader.
            _ => {
                let path = format!("/proc/self/fd/{}\0", ends.fds[0]);
                let flags = abi::O_RDWR | abi::O_NONBLOCK | abi::O_CLOEXEC | PAST_WARDEN;
                deputy.call_with(abi::SYS_OPEN, [0, flags, 0, 0, 0, 0], 0, path.as_bytes())
            }
        });
        match opened {
            Err(error) if is_cut(&error) => Err(error),
            Ok(Some(handle)) => {
                self.descriptors.hidden.insert(handle as i32);
                self.on_shortcut(key, |one| one.handle = Some(handle as i32))?;
                log::info!(
                    "process {} has a direct stream to {}",
                    self.home_pid(),
                    ends.other
                );
                Ok(true)
            }
            _ => self.on_shortcut(key, |one| one.flow.end()).map(|()| false),
        }
    }

    /// What an `ioctl` that counts bytes says of a descriptor.
    pub(super) fn bytes_at_home(&mut self, t: usize, fd: i32, request: u64) -> io::Result<u32> {
        let (deputy, args) = (
            &mut self.threads[t].deputy,
            [fd as u64, request, 0, 0, 0, 0],
        );
        let (result, count) = deputy.call_out(abi::SYS_IOCTL, args, 2, 4)?;
        checked(result).map(|_| word32(&count, 0))
    }
}
