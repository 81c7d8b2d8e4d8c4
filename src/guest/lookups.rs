//! Questions of the guest about names: from what home has answered with others, or at home, which then answers more that are likely to be asked.

use std::io;

use crate::config::Optimization;
use crate::guest::names::{Found, LONGEST, Name, NameQuery};
use crate::guest::openings::{finds, opens};
use crate::guest::process::{Ending, Guest};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::listed::{Done, Given, ListedCall};
use crate::sys::abi::{self, ENOENT};
use crate::sys::errno::is_cut;
use crate::sys::seccomp::Notification;
use crate::syscall::GuestMemory;

/// Calls that change only the program's own memory.
const MAPPING: [u64; 4] = [
    abi::SYS_MMAP,
    abi::SYS_MUNMAP,
    abi::SYS_MPROTECT,
    abi::SYS_BRK,
];

impl Guest {
    /// Answers a call that asks about a name, if the program often does so. False: it is to be made as any other.
    pub fn look_up(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let alone = self.threads.len() == 1 && self.threads[t].pending.is_empty();
        if !alone || self.journey.is_leaving() || self.meta.seat.private {
            return Ok(false);
        }
        if let Some(path) = finds(nr, args) {
            let Ok(path) = self.memory(t).read_cstr(path, LONGEST) else {
                return Ok(false);
            };
            let itself = Name::itself(&path);
            if Optimization::LookupPrefetch.is_enabled()
                && Optimization::LookupCache.is_enabled()
                && !self.is_missing(t, &path)
                && self.trail.expects(&itself)
            {
                // Others of its name have not found it.
                self.ask_names(t, &itself, vec![itself.clone()])?;
            }
            if self.ending.is_some() {
                return Ok(true);
            }
            if self.is_missing(t, &path) {
                self.trail.asks(&itself);
                let missing = -i64::from(ENOENT);
                return self.complete(t, notification, missing).map(|()| true);
            }
            return match opens(nr, args) {
                Some((_, flags)) => self.open_known(t, notification, (&path, flags)),
                None => Ok(false),
            };
        }
        let Some(asked) = NameQuery::of(nr, args, &self.memory(t)) else {
            // It may be one by which the program waits until something has changed.
            if !MAPPING.contains(&nr) {
                self.names.disturb();
            }
            return Ok(false);
        };
        if !Optimization::LookupCache.is_enabled() {
            return Ok(false);
        }
        self.trail.asks(&asked.name);
        let requests = self.threads[t].deputy.requests;
        let found = match self.names.answer(&asked.name, requests) {
            Some(found) => found,
            None => {
                let names = self.names.next(&asked.name);
                match self.ask_names(t, &asked.name, names)? {
                    Some(found) => found,
                    None => return Ok(self.ending.is_some()),
                }
            }
        };
        let stored = found.stored.len() as u64;
        if asked.name.nr == abi::SYS_READLINKAT && stored == asked.name.room() as u64 {
            // It may be longer.
            return Ok(false);
        }
        let len = stored.min(asked.room) as usize;
        if len > 0
            && self
                .memory(t)
                .write(asked.to, &found.stored[..len])
                .is_err()
        {
            return Ok(false);
        }
        let value = match asked.name.nr {
            abi::SYS_READLINKAT if found.value > 0 => len as i64,
            _ => found.value,
        };
        self.complete(t, notification, value).map(|()| true)
    }

    /// Home answers for a name with these, of which it is the first, and for what is likely to follow; `None`: nothing is, or home is gone.
    fn ask_names(
        &mut self,
        t: usize,
        name: &Name,
        mut names: Vec<Name>,
    ) -> io::Result<Option<Found>> {
        let coming = self.trail.coming().into_iter();
        let coming: Vec<Name> = coming.filter(|name| !names.contains(name)).collect();
        if names.is_empty() && !coming.is_empty() {
            names.push(name.clone());
        }
        names.extend(coming);
        if names.is_empty() {
            return Ok(None);
        }
        let deputy = &mut self.threads[t].deputy;
        let found = match ask(deputy, &names) {
            Err(error) if is_cut(&error) => {
                self.ending = Some(Ending::HomeGone);
                return Ok(None);
            }
            found => found?,
        };
        let requests = deputy.requests;
        let own = found.first().cloned();
        let found = names.into_iter().zip(found).collect();
        self.names.heard(found, requests);
        self.take_queued_signals(t).map(|()| own)
    }

    /// Home has said just now that there is no file which the program would open.
    fn is_missing(&self, t: usize, path: &[u8]) -> bool {
        let requests = self.threads[t].deputy.requests;
        self.names.is_missing(path, requests)
    }
}

/// Has home answer all of these as of one instant.
fn ask(deputy: &mut Deputy, names: &[Name]) -> io::Result<Vec<Found>> {
    let lines: Vec<ListedCall<'_>> = names.iter().map(line).collect();
    let found = deputy.list(&lines)?.into_iter().zip(names);
    Ok(found.map(|(done, name)| told(name, done)).collect())
}

/// What the call of a name's line has found.
pub(super) fn told(name: &Name, (value, mut stored): Done) -> Found {
    let len = match name.nr {
        abi::SYS_READLINKAT => value.max(0) as usize,
        _ if value == 0 => stored.len(),
        _ => 0,
    };
    stored.truncate(len);
    Found { value, stored }
}

pub(super) fn line(name: &Name) -> ListedCall<'_> {
    let (here, none) = (Given::Word(abi::AT_FDCWD as u64), Given::Word(0));
    let (path, how) = (Given::Text(&name.path), Given::Word(name.how));
    let (room, len) = (Given::Room(name.room()), Given::Word(name.room() as u64));
    let given = match name.nr {
        abi::SYS_FACCESSAT => [here, path, how, none, none, none],
        abi::SYS_READLINKAT => [here, path, room, len, none, none],
        _ => [here, path, room, how, none, none],
    };
    (name.nr, given)
}
