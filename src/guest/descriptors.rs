//! The table of a guest's descriptors: for each number where it lives, what is known of it, and whether others have it.
//!
//! Every descriptor is open at home. One without a row lives there, and nothing is known of it. Only this table follows the calls that close and
//! copy numbers, so no part of the host can keep what it knew of a number that has been used again.

use std::collections::BTreeMap;

use crate::guest::borrowed::Open;
use crate::guest::looks::Look;
use crate::guest::writes::Writes;
use crate::syscall::foregone::{Around, Shown};
use crate::syscall::{Change, Fds};
use crate::wire::shortcut::Key;

/// Who makes the calls that read and write a descriptor.
#[derive(Clone, Debug, Default)]
pub enum Lives {
    /// The deputy.
    #[default]
    Home,
    /// The guest's kernel: a private file whose contents are here.
    Private(Open),
    /// The host: a file of `/proc` in which the guest reads of itself.
    Look(Look),
    /// The host: a mailbox or an end to send by, known by the inode of what home has for it.
    Plug(u64),
    /// The host, as soon as the shortcut has begun: a pipe or a connection whose other end is away, too.
    Shortcut(Key),
}

/// How long transfers on a descriptor are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// A regular file: nothing interrupts them.
    File,
    /// A pipe, or a socket on which a signal has broken one off: in short pieces.
    Stream,
    Other,
}

/// What has been learnt of a descriptor, so that home is asked once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Learnt {
    pub medium: Option<Medium>,
    /// A regular file that is only read: nobody waits for it to be closed.
    pub only_read: bool,
    pub can_read_ahead: Option<bool>,
    /// No other descriptor, in this process or another, has its position.
    pub alone: bool,
    /// The warden has said that it is no private file.
    pub public: bool,
    /// How often it was read or written while it might be one.
    pub uses: u32,
    pub writes: Writes,
    /// With it, it is open for sure.
    pub shown: Option<Shown>,
}

#[derive(Debug, Default)]
struct Descriptor {
    lives: Lives,
    learnt: Learnt,
}

#[derive(Debug, Default)]
pub struct Descriptors {
    rows: BTreeMap<i32, Descriptor>,
    /// Those of mos, which the program must not see: channels, and handles of private files and shortcuts.
    pub hidden: Fds,
    /// Those of its common memory: it goes home for any call on them.
    pub common: Fds,
    /// It may have sent some that their receiver has not taken yet: the warden cannot see who has those.
    has_sent: bool,
    /// The one that the last call has opened; or the one before, and the last one has copied it.
    newest: Option<(i32, bool)>,
    /// One more than the highest number that it has been given under its present limit.
    allowed: u32,
}

impl Descriptors {
    pub fn learnt(&self, fd: i32) -> Learnt {
        self.rows.get(&fd).map(|row| row.learnt).unwrap_or_default()
    }

    pub fn learn(&mut self, fd: i32) -> &mut Learnt {
        &mut self.rows.entry(fd).or_default().learnt
    }

    pub fn has_sent(&self) -> bool {
        self.has_sent
    }

    pub fn lives(&self, fd: i32) -> &Lives {
        self.rows.get(&fd).map_or(&Lives::Home, |row| &row.lives)
    }

    pub fn settle(&mut self, fd: i32, lives: Lives) {
        self.rows.entry(fd).or_default().lives = lives;
    }

    /// A call is under way that may do this. Other threads must not rely on what was learnt, whether it succeeds or not.
    pub fn doubt(&mut self, change: &Change) {
        let numbers = match change {
            Change::Closed(range) => range.clone(),
            Change::Copied { to, .. } | Change::Opened(to) => *to..=*to,
            Change::Sent => return self.follow(change),
        };
        let from_there = self.rows.range_mut(numbers.start()..);
        for (_, row) in from_there.take_while(|(fd, _)| numbers.contains(fd)) {
            row.learnt = Learnt::default();
        }
    }

    /// A call has done this.
    pub fn follow(&mut self, change: &Change) {
        match change {
            Change::Closed(range) if range.start() == range.end() => {
                drop(self.rows.remove(range.start()))
            }
            Change::Closed(range) => self.rows.retain(|fd, _| !range.contains(fd)),
            Change::Opened(fd) => {
                self.rows.remove(fd);
                self.learn(*fd).alone = true;
            }
            Change::Copied { from, to } => {
                self.rows.remove(to);
                if let Some(row) = self.rows.get_mut(from) {
                    row.learnt.alone = false;
                    if let Lives::Private(open) = &mut row.lives {
                        open.shared = true;
                    }
                    let copy = row.lives.clone();
                    self.settle(*to, copy);
                }
            }
            Change::Sent => {
                self.has_sent = true;
                self.share_all();
            }
        }
    }

    /// A call has succeeded, with this change or without any.
    pub fn has_done(&mut self, change: Option<&Change>) {
        self.newest = match (change, self.newest) {
            (Some(Change::Opened(fd)), _) => Some((*fd, false)),
            (Some(Change::Copied { from, .. }), Some((fd, _))) if *from == fd => Some((fd, true)),
            _ => None,
        };
        if let Some(change) = change {
            self.follow(change);
        }
    }

    /// A call has made this one.
    pub fn has_new(&mut self, fd: i32, shown: Shown) {
        self.allowed = self.allowed.max(fd as u32 + 1);
        self.learn(fd).shown = Some(shown);
    }

    pub fn around(&self, fd: i32) -> Around {
        Around {
            is_just_copied: self.newest == Some((fd, true)),
            allowed: self.allowed,
        }
    }

    /// What calls have shown may hold no longer.
    pub fn doubt_shown(&mut self) {
        self.allowed = 0;
        for row in self.rows.values_mut() {
            row.learnt.shown = None;
        }
    }

    /// What a child knows of those that it inherits.
    pub fn inherited(&self) -> Descriptors {
        let mut table = Descriptors {
            allowed: self.allowed,
            ..Descriptors::default()
        };
        for (fd, row) in &self.rows {
            if matches!(row.lives, Lives::Home) && row.learnt.shown.is_some() {
                table.learn(*fd).shown = row.learnt.shown;
            }
        }
        table
    }

    /// Another process has all of them, too, or may have.
    pub fn share_all(&mut self) {
        for row in self.rows.values_mut() {
            row.learnt.alone = false;
        }
    }

    pub fn private(&mut self, fd: i32) -> Option<&mut Open> {
        self.rows.get_mut(&fd)?.lives.private()
    }

    pub fn privates(&mut self) -> impl Iterator<Item = (i32, &mut Open)> {
        let rows = self.rows.iter_mut();
        rows.filter_map(|(fd, row)| Some((*fd, row.lives.private()?)))
    }

    pub fn is_private(&self, fd: i32) -> bool {
        matches!(self.lives(fd), Lives::Private(_))
    }

    pub fn look(&self, fd: i32) -> Option<&Look> {
        match self.lives(fd) {
            Lives::Look(look) => Some(look),
            _ => None,
        }
    }

    pub fn look_mut(&mut self, fd: i32) -> Option<&mut Look> {
        self.rows.get_mut(&fd)?.lives.look()
    }

    pub fn looks(&self) -> impl Iterator<Item = (i32, &Look)> {
        self.rows
            .keys()
            .filter_map(|fd| Some((*fd, self.look(*fd)?)))
    }

    pub fn looks_mut(&mut self) -> impl Iterator<Item = &mut Look> {
        self.rows.values_mut().filter_map(|row| row.lives.look())
    }

    pub fn shortcut(&self, fd: i32) -> Option<Key> {
        match self.lives(fd) {
            Lives::Shortcut(key) => Some(*key),
            _ => None,
        }
    }

    /// Whether two have the same shortcut, or stand for the same thing of messages.
    pub fn are_one(&self, fd: i32, other: i32) -> bool {
        let of = |fd| (self.shortcut(fd), self.plug(fd));
        of(fd) == of(other) && of(fd) != (None, None)
    }

    pub fn plug(&self, fd: i32) -> Option<u64> {
        match self.lives(fd) {
            Lives::Plug(inode) => Some(*inode),
            _ => None,
        }
    }

    pub fn plugs(&self) -> impl Iterator<Item = (i32, u64)> {
        self.rows
            .keys()
            .filter_map(|fd| Some((*fd, self.plug(*fd)?)))
    }
}

impl Lives {
    fn private(&mut self) -> Option<&mut Open> {
        match self {
            Lives::Private(open) => Some(open),
            _ => None,
        }
    }

    fn look(&mut self) -> Option<&mut Look> {
        match self {
            Lives::Look(look) => Some(look),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::abi;

    #[test]
    fn what_others_may_have_is_no_longer_its_own() {
        let mut table = Descriptors::default();
        let mut left = |nr, args: [u64; 2]| {
            (3..6).for_each(|fd| table.follow(&Change::Opened(fd)));
            if let Some(change) = Change::intended(nr, &[args[0], args[1], 0, 0, 0, 0]) {
                table.doubt(&change);
            }
            (3..6).filter(|fd| table.learnt(*fd).alone).count()
        };
        assert_eq!(left(abi::SYS_CLOSE, [4, 0]), 2);
        assert_eq!(left(abi::SYS_CLOSE_RANGE, [4, 9]), 1);
        assert_eq!(left(abi::SYS_CLOSE_RANGE, [5, 3]), 3);
        assert_eq!(left(abi::SYS_DUP2, [9, 4]), 2);
        assert_eq!(left(abi::SYS_DUP2, [4, 9]), 3);
        assert_eq!(left(abi::SYS_SENDMSG, [9, 0]), 0);
        assert_eq!(left(abi::SYS_READ, [4, 0]), 3);
        assert!(table.has_sent());
    }

    #[test]
    fn copies_of_descriptors_are_followed() {
        let mut table = Descriptors::default();
        table.settle(3, Lives::Plug(30));
        table.settle(4, Lives::Plug(40));
        let mut follow = |change| {
            table.follow(&change);
            table.plugs().collect::<Vec<_>>()
        };
        let copied = |from, to| Change::Copied { from, to };
        assert_eq!(follow(copied(3, 5)), [(3, 30), (4, 40), (5, 30)]);
        assert_eq!(follow(copied(9, 5)), [(3, 30), (4, 40)]);
        assert_eq!(follow(copied(3, 4)), [(3, 30), (4, 30)]);
        assert_eq!(follow(Change::Closed(4..=i32::MAX)), [(3, 30)]);
        assert!(follow(Change::Opened(3)).is_empty());
    }
}
