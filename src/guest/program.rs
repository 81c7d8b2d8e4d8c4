//! Programs that a guest executes. Home does that, whose kernel knows what it means for descriptors, rights and names. If the guest is to stay where it
//! is, the new program takes its place ([`successors`](crate::guest::successors)); where that cannot be, a mover takes it there before its first
//! instruction.

use std::io;

use crate::config::Optimization;
use crate::guest::files::FileFacts;
use crate::guest::process::Guest;
use crate::guest::thread::Awaits;
use crate::image::successor::LONGEST;
use crate::migrate::deputy::listed::{Given, ListedCall};
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall::GuestMemory;
use crate::wire::ctl::{EXECUTES, FETCHES, SUCCEEDS, WHOLE};

/// The setting of a process whose start node the user chose. It is not cached, because a nested mosrun changes it.
const KEEPS_NODE: &str = "moskeepnode";
const LONGEST_PATH: usize = 4096;
const MAY_EXECUTE: u32 = 0o111;
/// Programs that run as somebody else, or with rights of their own: who traces them would take that away.
const SET_IDS: u32 = 0o6000;
const RIGHTS: &[u8] = b"security.capability\0";

impl Guest {
    /// Has home await the program that a thread is about to execute, if that is to start here.
    pub fn starts_here(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        if self.threads[t].awaited.is_some() {
            return Ok(());
        }
        if !self.keeps_programs(t)? && self.threads[t].deputy.ask_warden(KEEPS_NODE, 0, 0)? != 1 {
            return self.take_queued_signals(t);
        }
        let Some(path) = self.path_of_program(t, notification) else {
            return self.take_queued_signals(t);
        };
        if let Some(size) = self.program_at(t, &path)? {
            self.threads[t].awaited = self.awaits(t, size)?;
        }
        self.take_queued_signals(t)
    }

    /// A name by which home finds the program of an `execve` or `execveat`.
    fn path_of_program(&self, t: usize, notification: &Notification) -> Option<Vec<u8>> {
        let (directory, place) = match (notification.nr as u64, notification.args) {
            (abi::SYS_EXECVE, [place, ..]) => (abi::AT_FDCWD, place),
            (_, [fd, place, ..]) => (fd as i32, place),
        };
        let path = self.memory(t).read_cstr(place, LONGEST_PATH).ok()?;
        let below = match path.first() {
            _ if directory == abi::AT_FDCWD => String::new(),
            Some(b'/') => String::new(),
            None | Some(0) => format!("/proc/thread-self/fd/{directory}"),
            _ => format!("/proc/thread-self/fd/{directory}/"),
        };
        Some([below.as_bytes(), &path].concat())
    }

    /// Whether the programs that it and its children execute are to start here.
    pub fn keeps_programs(&mut self, t: usize) -> io::Result<bool> {
        if !self.weight.locked && self.weight.whole.is_none() {
            let answer = self.threads[t].deputy.ask_warden(WHOLE, 0, 0)?;
            self.weight.whole = Some(answer == 1);
        }
        Ok(self.weight.locked || self.weight.whole == Some(true))
    }

    /// How long the program of this name is, if there is one, and it can be traced. Many look for one in one directory after the other.
    fn program_at(&mut self, t: usize, path: &[u8]) -> io::Result<Option<u64>> {
        let (path, none) = (Given::Text(path), Given::Word(0));
        let asked: [ListedCall<'_>; 2] = [
            (
                abi::SYS_STAT,
                [path, Given::Room(FileFacts::STAT), none, none, none, none],
            ),
            (
                abi::SYS_GETXATTR,
                [path, Given::Text(RIGHTS), none, none, none, none],
            ),
        ];
        let found = self.threads[t].deputy.list(&asked)?;
        let [(there, stat), (rights, _)] = &found[..] else {
            return Ok(None);
        };
        let FileFacts {
            regular,
            mode,
            size,
            ..
        } = FileFacts::of(stat);
        let plain = regular && mode & MAY_EXECUTE != 0 && mode & SET_IDS == 0;
        Ok((*there == 0 && plain && *rights <= 0).then_some(size))
    }

    fn awaits(&mut self, t: usize, size: u64) -> io::Result<Option<Awaits>> {
        let is_first = self.threads[t].home_tid == self.home_pid();
        let succeeds = Optimization::ExecInPlace.is_enabled()
            && is_first
            && size <= LONGEST
            && self.can_be_succeeded();
        let deputy = &mut self.threads[t].deputy;
        let channel = deputy.channel_fd as u64;
        if succeeds && deputy.ask_warden(SUCCEEDS, FETCHES.into(), channel)? == 0 {
            return Ok(Some(Awaits::Warden));
        }
        let node = u32::from(self.machine.me);
        let awaited = deputy.ask_warden(EXECUTES, 0, node.into())? == 0;
        Ok(awaited.then_some(Awaits::Mover))
    }

    /// A call has come to its end: if it was to execute a program, that has failed.
    pub fn has_not_started(&mut self, t: usize) -> io::Result<()> {
        let name = match self.threads[t].awaited.take() {
            None => return Ok(()),
            Some(Awaits::Mover) => EXECUTES,
            Some(Awaits::Warden) => SUCCEEDS,
        };
        self.threads[t].deputy.ask_warden(name, 0, 0)?;
        self.take_queued_signals(t)
    }
}
