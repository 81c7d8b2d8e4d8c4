//! Programs that wait to be told where they start. In a burst they are decided a few at a time, in order: all at once would want the same nodes and be
//! refused, and those that lost patience would fill home until neither mosd nor the warden got a turn there.
//!
//! When all nodes are full, the line rests. One more at a crowded home would end no sooner, and would hold up the deputies of all that are away.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use crate::sys::seccomp::Notification;

/// Questions that mosd has at once.
const AT_ONCE: usize = 4;
/// How long a program waits for a word of mosd.
const PATIENCE: Duration = Duration::from_millis(200);
/// The same where home is crowded: mosd is slow there, and so would the program be.
const LONG_PATIENCE: Duration = Duration::from_secs(5);
/// The longest rest for one program on one processor: those that run may be waiting busily for those that have not begun.
const LONGEST_REST: Duration = Duration::from_millis(250);
/// How often home is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub struct Undecided {
    pub pid: i32,
    /// Its `execve`; `None`: it runs meanwhile.
    pub call: Option<Notification>,
}

#[derive(Default)]
pub struct Line {
    /// With when each has come.
    waiting: VecDeque<(Undecided, Instant)>,
    /// By the numbers of the questions, with when each was asked.
    asked: HashMap<u64, (Undecided, Instant)>,
    /// When mosd has answered last, or the line has rested.
    advanced: Option<Instant>,
    /// Until when it rests, unless home has room before.
    rests: Option<Instant>,
    /// Home was crowded: nobody is late before.
    respite: Option<Instant>,
}

impl Line {
    /// What was to be decided of the program that its process had before is void.
    pub fn join(&mut self, one: Undecided, now: Instant) {
        let holds =
            |(other, _): &(Undecided, Instant)| other.pid != one.pid || other.call.is_some();
        self.waiting.retain(holds);
        self.asked.retain(|_, other| holds(other));
        self.waiting.push_back((one, now));
    }

    pub fn has(&self, pid: i32) -> bool {
        let mut all = self.waiting.iter().chain(self.asked.values());
        all.any(|(one, _)| one.pid == pid)
    }

    /// Takes the first one, if mosd can be asked another question.
    pub fn next_to_ask(&mut self) -> Option<Undecided> {
        if self.asked.len() == AT_ONCE || self.rests.is_some() {
            return None;
        }
        self.waiting.pop_front().map(|(one, _)| one)
    }

    pub fn is_asked(&mut self, id: u64, one: Undecided, now: Instant) {
        self.asked.insert(id, (one, now));
    }

    /// Takes the one of whom mosd has spoken.
    pub fn is_answered(&mut self, id: u64, now: Instant) -> Option<Undecided> {
        let (one, _) = self.asked.remove(&id)?;
        self.advanced = Some(now);
        Some(one)
    }

    /// Whether some have not had their turn.
    pub fn is_waited_in(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// A program begins at a crowded home that is to use so much time of one of its `processors`.
    pub fn rest(&mut self, work: Duration, processors: u32, now: Instant) {
        // Twice its time, so that a crowd dwindles.
        let rest = (2 * work).min(LONGEST_REST) / processors.max(1);
        (self.rests, self.advanced) = (Some(self.rests.unwrap_or(now) + rest), Some(now));
    }

    /// Ends a rest if it is time, or home has room.
    pub fn wake(&mut self, now: Instant, is_crowded: impl FnOnce() -> bool) {
        if self.rests.is_some() {
            self.advanced = Some(now);
            self.rests = self.rests.filter(|until| now < *until && is_crowded());
        }
    }

    /// When there may be something to do.
    pub fn due(&self) -> Option<Instant> {
        let look = self.rests.and(self.advanced).map(|at| at + LOOK);
        look.into_iter().chain(self.late_at()).min()
    }

    /// Takes the call in which a process waits.
    pub fn leave(&mut self, pid: i32) -> Option<Notification> {
        let its = |(one, _): &(Undecided, Instant)| one.pid == pid && one.call.is_some();
        let (one, _) = match self.waiting.iter().position(its) {
            Some(at) => self.waiting.remove(at)?,
            None => self.asked.extract_if(|_, one| its(one)).next()?.1,
        };
        one.call
    }

    /// Who has waited for the longest time, by its question if it was asked for, and since when. The others do not count the time in which the line advances.
    fn longest(&self) -> Option<(Option<u64>, Instant)> {
        let asked = self.asked.iter().map(|(id, (_, at))| (Some(*id), *at));
        let first = self.waiting.front();
        let first = first.map(|(_, came)| (None, self.advanced.unwrap_or(*came).max(*came)));
        asked.chain(first).min_by_key(|(_, since)| *since)
    }

    /// When somebody may have waited for long enough.
    fn late_at(&self) -> Option<Instant> {
        let (_, since) = self.longest()?;
        Some(since + PATIENCE).max(self.respite)
    }

    /// Takes one that has.
    pub fn late(&mut self, now: Instant, is_crowded: impl FnOnce() -> bool) -> Option<Undecided> {
        self.late_at().filter(|due| *due <= now)?;
        let (id, since) = self.longest()?;
        if now < since + LONG_PATIENCE && is_crowded() {
            self.respite = Some(now + PATIENCE);
            return None;
        }
        let late = match id {
            Some(id) => self.asked.remove(&id),
            None => self.waiting.pop_front(),
        };
        late.map(|(one, _)| one)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    /// A line of so many, of which all are asked for that can be; each question has the number of its process.
    fn burst(count: i32, now: Instant) -> Line {
        let mut line = Line::default();
        for pid in 0..count {
            line.join(Undecided { pid, call: None }, now);
        }
        ask(&mut line, now);
        line
    }

    fn ask(line: &mut Line, now: Instant) {
        while let Some(one) = line.next_to_ask() {
            line.is_asked(one.pid as u64, one, now);
        }
    }

    #[test]
    fn nobody_is_late_while_the_line_advances() {
        let mut now = Instant::now();
        let mut line = burst(1000, now);
        for pid in 0..1000 {
            assert!(line.asked.len() <= AT_ONCE);
            now += PATIENCE / 8;
            assert!(line.late(now, || false).is_none());
            assert_eq!(line.is_answered(pid as u64, now).unwrap().pid, pid);
            ask(&mut line, now);
        }
        assert_eq!(line.due(), None);
    }

    #[test]
    fn it_rests_until_home_has_room_or_has_had_time() {
        let now = Instant::now();
        for (later, is_crowded) in [(LOOK, false), (LONGEST_REST / 2, true)] {
            let mut line = burst(100, now);
            line.is_answered(0, now);
            line.rest(Duration::from_secs(3600), 2, now);
            line.wake(now, || true);
            assert!(line.next_to_ask().is_none());
            assert_eq!(line.due(), Some(now + LOOK));
            line.wake(now + later, || is_crowded);
            assert_eq!(line.next_to_ask().unwrap().pid, AT_ONCE as i32);
        }
    }

    #[test]
    fn a_silent_mosd_holds_up_nobody_who_could_run() {
        let now = Instant::now();
        let mut line = burst(100, now);
        assert_eq!(line.due(), Some(now + PATIENCE));
        assert_eq!(from_fn(|| line.late(now + PATIENCE, || false)).count(), 100);
    }

    #[test]
    fn a_crowded_home_gives_mosd_longer_but_not_for_ever() {
        let now = Instant::now();
        let mut line = burst(100, now);
        assert!(line.late(now + PATIENCE, || true).is_none());
        assert_eq!(line.due(), Some(now + 2 * PATIENCE));
        let late = from_fn(|| line.late(now + LONG_PATIENCE, || true));
        assert_eq!(late.count(), 100);
    }
}
