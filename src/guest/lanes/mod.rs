//! Lanes: connections of the host on which a busy guest sends and receives by itself, by way of the bypass ([`crate::sys::lane`]).
//!
//! The host does nothing with a connection while it is a lane. All lanes are closed as soon as the one thread that runs makes a call that is notified, or
//! stops; and it is stopped for that when it leaves them unused, or is slow to use up its terms. All that is done on a lane the host could have done
//! itself, and it goes on as if it had.

pub mod board;
pub mod spin;

use std::net::TcpStream;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::mail::Address;
use crate::sys::lane::{self, Snapshot, Tally, Terms};
use crate::sys::mem;
use crate::wire::shortcut::Key;
use board::Board;
use spin::{Glance, Spin};

/// How often it is seen whether they are used.
pub const LOOK: Duration = Duration::from_millis(4);
/// What another host has to say waits behind what the guest has not read. So unless that moves so many bytes in this time, or uses up its terms, the host
/// has its connections back and hears all that is there.
const BRISK: u64 = 256 << 10;
const LONGEST: Duration = Duration::from_millis(20);
/// After so many transfers in a row they are opened.
const BUSY: u64 = 4;
/// To stop a guest takes as long as so many notified calls. Each time that it has made fewer on its lanes by then, it gets none for four times as many transfers, up
/// to so many times.
const WORTH: u64 = 8;
const FAILURES: u32 = 3;

/// Whose connection a lane is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leads {
    /// That to a mailbox.
    To(Address),
    /// That of the sender with this number, to the guest's own.
    From(u64),
    Shortcut(Key),
}

#[derive(Debug)]
pub struct Lane {
    pub fds: Vec<i32>,
    pub leads: Leads,
    pub terms: Terms,
}

/// A connection that has become a lane, and its socket.
pub type NewLane = (Leads, Terms, Arc<TcpStream>);

/// What the host goes on from.
#[derive(Debug, Default)]
pub struct Closed {
    pub tally: Tally,
    /// Where the log has the frames that were sent.
    pub logged: Range<u64>,
    /// What the last of these lacks, or the last receipt.
    pub unsent: Vec<u8>,
    /// What has been taken off the connection and was not received.
    pub unread: Vec<u8>,
    /// It is not known where the next frame begins.
    pub is_broken: bool,
    /// The guest is likely to read from it again soon.
    pub reads_on: bool,
}

#[derive(Debug, Default)]
pub struct Lanes {
    pub board: Option<Arc<Board>>,
    /// The guest can have none.
    pub are_impossible: bool,
    /// The descriptor by which the guest sends long frames from the board, once that has been tried.
    pub file: Option<Option<i32>>,
    /// The next fault is none of the program's, or comes again.
    pub may_have_faulted: bool,
    /// By their records.
    pub open: Vec<Lane>,
    pub flurry: Flurry,
    /// Of those that are open.
    watch: Option<Course>,
    /// Frames on lanes since they were last found unused, and how often in a row those were too few.
    frames: u64,
    failures: u32,
    /// Transfers for which none are opened.
    pause: u64,
}

/// The transfers that a guest has made in a row.
#[derive(Debug, Default)]
pub struct Flurry {
    transfers: u64,
    /// They are all by shortcuts, or all of messages: those must have arrived before anything else is sent.
    is_of_shortcuts: bool,
    /// Their descriptors, and the sockets that it has got for these.
    pub used: Vec<i32>,
    pub given: Vec<(i32, Weak<TcpStream>)>,
    pub spin: Spin,
    /// When it is taken to be over, and how many bytes it has had since that was put off.
    until: Option<Instant>,
    bytes: u64,
}

impl Flurry {
    fn moves(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes >= BRISK {
            (self.until, self.bytes) = (Some(Instant::now() + LONGEST), 0);
        }
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| until <= Instant::now())
    }
}

#[derive(Clone, Copy, Debug)]
enum Course {
    Looks {
        /// When the next look is due, and how many bytes the last one has found moved.
        at: Instant,
        found: u64,
        /// The host has other things to do then.
        until: Instant,
        /// If the guest spins on all of them: how many waits it had made by the last look.
        waits: Option<u64>,
    },
    /// The thread has been told to stop.
    Closes,
    /// It has died, perhaps in the middle of a frame.
    Died,
}

impl Lanes {
    /// Counts a transfer that the host has made; whether lanes are to be opened behind it.
    pub fn count(&mut self, bytes: u64, by_shortcut: bool) -> bool {
        self.flurry.moves(bytes);
        let is_other = self.flurry.transfers > 0 && self.flurry.is_of_shortcuts != by_shortcut;
        if self.flurry.is_over() || is_other {
            self.flurry_ends();
        }
        self.flurry.is_of_shortcuts = by_shortcut;
        self.flurry.transfers += 1;
        self.pause = self.pause.saturating_sub(1);
        self.is_busy()
    }

    fn is_busy(&self) -> bool {
        self.flurry.transfers >= BUSY && self.pause == 0 && !self.are_impossible
    }

    /// The same of a wait that does not wait.
    pub fn count_glance(&mut self, glance: Glance, has_found: bool) -> bool {
        let flurry = &mut self.flurry;
        flurry.spin.glances(glance, has_found);
        // Nothing waits behind anything.
        flurry.until.take_if(|_| !has_found);
        self.spins()
    }

    /// Whether the guest is busy with shortcuts, and spins.
    pub fn spins(&self) -> bool {
        self.is_busy() && self.flurry.is_of_shortcuts && self.flurry.spin.is_on()
    }

    /// Calls on this descriptor take the bypass.
    pub fn uses(&mut self, fd: i32) {
        let used = &mut self.flurry.used;
        if !used.contains(&fd) && used.len() < lane::LANES {
            used.push(fd);
        }
    }

    /// The guest has used up the terms of a lane. To open those again and again that it has not used takes longer than a call now and then.
    pub fn are_used_up(&mut self, snapshot: &Snapshot) {
        self.flurry.until = None;
        for (at, lane) in self.open.iter().enumerate() {
            if snapshot.moved(at) == 0 {
                self.flurry.used.retain(|fd| !lane.fds.contains(fd));
            }
        }
    }

    /// The guest does something else.
    pub fn flurry_ends(&mut self) {
        self.flurry = Flurry::default();
    }

    /// Those that have been opened stay so for no longer than the host has `patience`. If the guest makes its wait by itself, what home has said of that `holds`
    /// for so long.
    pub fn watch(&mut self, mut patience: Duration, holds: Option<Duration>) {
        let now = Instant::now();
        self.flurry.until.get_or_insert(now + LONGEST);
        let is_watched = |lane: &Lane| self.flurry.spin.concerns(&lane.fds);
        let spins = holds.filter(|_| self.open.iter().all(is_watched));
        if spins.is_none() {
            patience = patience.min(holds.unwrap_or(patience));
        }
        self.watch = (!self.open.is_empty()).then_some(Course::Looks {
            at: now + patience.min(spins.unwrap_or(LOOK)),
            found: 0,
            until: now + patience,
            waits: spins.map(|_| 0),
        });
    }

    /// The wait by which the guest looks at all of them by itself. Home is to be asked about that at each look.
    pub fn spun_on(&self) -> Option<&Glance> {
        let spins = matches!(self.watch, Some(Course::Looks { waits: Some(_), .. }));
        self.flurry.spin.last().filter(|_| spins)
    }

    /// It was `asked`, and still has nothing. False: that holds no longer.
    pub fn are_confirmed(&mut self, asked: Instant) -> bool {
        let holds = self.flurry.spin.is_confirmed(asked);
        let (Some(Course::Looks { at, until, .. }), Some(holds)) = (&mut self.watch, holds) else {
            return false;
        };
        *at = (Instant::now() + holds).min(*until);
        true
    }

    /// Which of those that are open is that of a descriptor.
    pub fn at(&self, fd: i32) -> Option<usize> {
        self.open.iter().position(|lane| lane.fds.contains(&fd))
    }

    /// How long nothing need be done about them; `None` if none is open.
    pub fn patience(&self) -> Option<Duration> {
        Some(match self.watch? {
            Course::Looks { at, .. } => at.saturating_duration_since(Instant::now()),
            Course::Closes | Course::Died => LONGEST,
        })
    }

    /// Whether they are to stay open, by what the board says while the guest runs.
    pub fn look(&mut self, snapshot: &Snapshot) -> bool {
        let moved = (0..self.open.len()).map(|at| snapshot.moved(at));
        let (moved, now) = (moved.fold(0, u64::wrapping_add), Instant::now());
        let Some(Course::Looks {
            at,
            found,
            until,
            waits,
        }) = &mut self.watch
        else {
            return false;
        };
        let more = moved.wrapping_sub(std::mem::replace(found, moved));
        *at = (now + LOOK).min(*until);
        let spins = waits
            .as_mut()
            .is_some_and(|waits| std::mem::replace(waits, snapshot.waits()) != *waits);
        // It finds at once what another host says.
        self.flurry.until.take_if(|_| spins);
        self.flurry.until.get_or_insert(now + LONGEST);
        self.flurry.moves(more);
        if now >= *until {
            return false;
        }
        let is_busy = spins || more > 0 && !self.flurry.is_over();
        if !is_busy {
            self.flurry_ends();
        }
        is_busy
    }

    /// They are to be closed as soon as can be. True: the thread is to be stopped for that.
    pub fn end(&mut self) -> bool {
        let were_watched = matches!(self.watch, Some(Course::Looks { .. }));
        if were_watched {
            self.watch = Some(Course::Closes);
        }
        were_watched
    }

    /// The guest has died: nobody knows how much its last call has moved.
    pub fn are_abandoned(&mut self) {
        self.watch = Some(Course::Died);
    }

    pub fn are_ending(&self) -> bool {
        matches!(self.watch, Some(Course::Closes))
    }

    /// The parts of the log that those which are open may fill.
    pub fn logs(&self) -> Vec<Range<u64>> {
        let of = |lane: &Lane| lane.terms.log..lane.terms.log + u64::from(lane.terms.sends.bytes);
        let logs = self.open.iter().map(of);
        logs.filter(|range| !range.is_empty()).collect()
    }

    /// What has become of each, by what process `pid` has left on the board.
    pub fn close(&mut self, board: &Board, snapshot: &Snapshot, pid: i32) -> Vec<(Lane, Closed)> {
        let has_died = matches!(self.watch, Some(Course::Died));
        let were_ending = matches!(self.watch.take(), Some(Course::Closes));
        let goes_on = !were_ending || self.flurry.transfers > 0;
        let close = |(at, lane): (usize, Lane)| {
            let tally = snapshot.tally(at, &lane.terms);
            let closed = tally.and_then(|tally| Closed::of(tally, lane.terms.log, (board, pid)));
            let mut closed = closed.unwrap_or(Closed {
                is_broken: true,
                ..Closed::default()
            });
            closed.reads_on = goes_on && !closed.has_only_sent();
            closed.is_broken |= has_died;
            (lane, closed)
        };
        let all: Vec<_> = self.open.drain(..).enumerate().map(close).collect();
        let frames =
            |(_, closed): &(Lane, Closed)| u64::from(closed.tally.sent.count) + closed.tally.frames;
        self.have_had(all.iter().map(frames).sum(), goes_on);
        all
    }

    /// So many frames; the guest `goes_on`, or was found to have left them unused.
    fn have_had(&mut self, frames: u64, goes_on: bool) {
        self.frames += frames;
        if self.frames >= WORTH {
            self.failures = 0;
        }
        if !goes_on && std::mem::take(&mut self.frames) < WORTH {
            self.failures = (self.failures + 1).min(FAILURES);
            self.pause = BUSY << (2 * self.failures);
        }
    }
}

impl Closed {
    pub fn has_only_sent(&self) -> bool {
        self.tally.sent.count > 0 && self.tally.text == 0
    }

    fn of(tally: Tally, log: u64, (board, pid): (&Board, i32)) -> Option<Closed> {
        let logged = log..log + u64::from(tally.sent.bytes);
        let unsent = board.read(logged.end - u64::from(tally.unsent)..logged.end);
        // The program makes its call again, and gets it once more.
        let taken = match tally.taken {
            (_, 0) => Some(Vec::new()),
            (at, len) => mem::read_vec(pid, at, len).ok(),
        };
        Some(Closed {
            unsent: [&unsent.ok()?[..], &tally.untold].concat(),
            is_broken: taken.is_none(),
            unread: taken.map_or_else(Vec::new, |taken| [&tally.head[..], &taken].concat()),
            reads_on: false,
            logged,
            tally,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many transfers lanes are opened, which then have so many frames.
    fn needs(lanes: &mut Lanes, frames: u64) -> u64 {
        let needed = (1..).find(|_| lanes.count(1, true)).unwrap();
        lanes.flurry_ends();
        lanes.have_had(frames, false);
        needed
    }

    #[test]
    fn those_of_no_use_are_opened_ever_later() {
        let mut lanes = Lanes::default();
        let needed = [1, 1, 1, 1, WORTH, 0].map(|frames| needs(&mut lanes, frames));
        assert_eq!(needed, [4, 16, 64, 256, 256, 4]);
    }

    #[test]
    fn messages_and_shortcuts_never_have_lanes_together() {
        let mut lanes = Lanes::default();
        assert!((0..100).all(|at| !lanes.count(1, at % BUSY == 0)));
    }
}
