//! Which calls on private files take the bypass ([`crate::guest::bypass`]).

use std::collections::HashMap;
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;

use super::borrow::{BLOCK, LONGEST};
use crate::guest::journey::Order;
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::sys::bypass::{self, Permit};
use crate::sys::seccomp::Notification;
use crate::sys::{abi, procfs};

impl Guest {
    /// A call is notified. Unless it is one that the bypass makes, too, nobody knows what it makes of descriptors, positions and space.
    pub fn doubt_permits(&mut self, notification: &Notification) -> io::Result<()> {
        match bypass::CALLS.contains(&(notification.nr as u64)) {
            true => Ok(()),
            false => alive(self.bypass.withdraw()),
        }
    }

    /// A call on a private file is about to be made here: the next ones need not be notified.
    pub(super) fn permit(&mut self, notification: &Notification) -> io::Result<()> {
        let (nr, [fd, _, len, ..]) = (notification.nr as u64, notification.args);
        if !bypass::CALLS.contains(&nr)
            || self.threads.len() > 1
            || !self.may_have_bypass(self.any())
        {
            return Ok(());
        }
        if self.has_no_move() {
            self.bypass.lay(self.meta.program.stub, notification);
        }
        let open = self
            .descriptors
            .private(fd as i32)
            .filter(|_| self.bypass.is_laid());
        let Some((open, file)) =
            open.and_then(|open| Some((&*open, self.private.files.get(&open.inode)?)))
        else {
            return Ok(());
        };
        let position = match nr {
            abi::SYS_LSEEK => u64::MAX,
            abi::SYS_READ | abi::SYS_WRITE => (&*open.here).stream_position()?.saturating_add(len),
            _ => (&*open.here).stream_position()?,
        };
        // Where these write, the bypass cannot tell.
        let is_known = !open.appends && !open.shared;
        let room = if is_known && file.changed {
            file.reserved
        } else {
            0
        };
        self.bypass.permit(fd as i32, Permit { position, room })
    }

    /// A program can jump to the bypass with no permit. One that has filled this node's store so goes home.
    pub fn watch_store(&mut self) -> io::Result<()> {
        let Some(store) = &self.private.store else {
            return Ok(());
        };
        let guest = self.guest();
        let open = procfs::descriptors(guest).unwrap_or_default().into_iter();
        let files = open.filter_map(|fd| std::fs::metadata(format!("/proc/{guest}/fd/{fd}")).ok());
        let taken: HashMap<u64, u64> = files
            .map(|file| (file.ino(), file.len().min(file.blocks() * BLOCK)))
            .collect();
        // The holes of a file that was fetched are filled here, and not counted.
        if taken.values().sum::<u64>() <= store.limit + LONGEST {
            return Ok(());
        }
        self.comes_back("exceeds the remote node's limit on private files");
        self.journey.stops(Order::HOME);
        self.stop_all(None)
    }
}
