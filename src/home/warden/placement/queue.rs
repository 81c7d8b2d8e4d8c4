//! Programs that wait for placement. A burst is decided a few at a time: all at once would compete for the
//! same nodes, time out, and overload home. When all nodes are full, the queue pauses, because more load at
//! home would also delay the deputies.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::timeout;

const MAX_QUERIES: usize = 4;
/// How long a program waits for mosd.
const TIMEOUT: Duration = Duration::from_millis(200);
/// The same on an overloaded home node, where the program would be slow too.
const LONG_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause per program and CPU. Running programs may busy-wait for queued ones.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// How often the load is checked during a pause.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub struct Candidate {
    pub pid: Pid,
    /// Its blocked execve(2), or `None` if it is running.
    pub call: Option<Notification>,
}

#[derive(Default)]
pub struct Queue {
    waiting: VecDeque<(Candidate, Instant)>,
    /// By query ID.
    asked: HashMap<u64, (Candidate, Instant)>,
    /// The time of the last reply or pause.
    advanced: Option<Instant>,
    paused_until: Option<Instant>,
    /// Nothing times out before this, because home was overloaded.
    grace_until: Option<Instant>,
}

impl Queue {
    /// Also cancels the placement of the process's previous program.
    pub fn join(&mut self, one: Candidate, now: Instant) {
        let is_current =
            |(other, _): &(Candidate, Instant)| other.pid != one.pid || other.call.is_some();
        self.waiting.retain(is_current);
        self.asked.retain(|_, other| is_current(other));
        self.waiting.push_back((one, now));
    }

    pub fn has(&self, pid: Pid) -> bool {
        let mut all = self.waiting.iter().chain(self.asked.values());
        all.any(|(one, _)| one.pid == pid)
    }

    pub fn is_blocked(&self, pid: Pid) -> bool {
        let mut all = self.waiting.iter().chain(self.asked.values());
        all.any(|(one, _)| one.pid == pid && one.call.is_some())
    }

    /// Takes the first candidate, if another query may be sent.
    pub fn next_to_ask(&mut self) -> Option<Candidate> {
        if self.asked.len() == MAX_QUERIES || self.paused_until.is_some() {
            return None;
        }
        self.waiting.pop_front().map(|(one, _)| one)
    }

    /// Puts the last candidate back, and pauses for a moment.
    pub fn postpone(&mut self, one: Candidate, now: Instant) {
        self.waiting.push_front((one, now));
        (self.paused_until, self.advanced) = (Some(now + POLL_INTERVAL), Some(now));
    }

    pub fn on_asked(&mut self, id: u64, one: Candidate, now: Instant) {
        self.asked.insert(id, (one, now));
    }

    pub fn on_reply(&mut self, id: u64, now: Instant) -> Option<Candidate> {
        let (one, _) = self.asked.remove(&id)?;
        self.advanced = Some(now);
        Some(one)
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Pauses for a program that will use `work` of CPU time on an overloaded home node.
    pub fn pause(&mut self, work: Duration, processors: u32, now: Instant) {
        // Twice its time, so that the load decreases.
        let pause = (2 * work).min(MAX_PAUSE) / processors.max(1);
        (self.paused_until, self.advanced) =
            (Some(self.paused_until.unwrap_or(now) + pause), Some(now));
    }

    /// Ends a pause that has expired or is no longer needed.
    pub fn wake(&mut self, now: Instant, is_crowded: impl FnOnce() -> bool) {
        if self.paused_until.is_some() {
            self.advanced = Some(now);
            self.paused_until = self
                .paused_until
                .filter(|until| now < *until && is_crowded());
        }
    }

    pub fn due(&self) -> Option<Instant> {
        let poll_at = self
            .paused_until
            .and(self.advanced)
            .map(|at| at + POLL_INTERVAL);
        poll_at.into_iter().chain(self.late_at()).min()
    }

    /// Takes the blocked syscall of a process.
    pub fn leave(&mut self, pid: Pid) -> Option<Notification> {
        let is_blocked = |(one, _): &(Candidate, Instant)| one.pid == pid && one.call.is_some();
        let (one, _) = match self.waiting.iter().position(is_blocked) {
            Some(at) => self.waiting.remove(at)?,
            None => self.asked.extract_if(|_, one| is_blocked(one)).next()?.1,
        };
        one.call
    }

    /// The longest wait: its query ID, if any, and its start. Progress restarts the wait of unsent entries.
    fn longest(&self) -> Option<(Option<u64>, Instant)> {
        let asked = self.asked.iter().map(|(id, (_, at))| (Some(*id), *at));
        let first = self.waiting.front();
        let first =
            first.map(|(_, queued_at)| (None, self.advanced.unwrap_or(*queued_at).max(*queued_at)));
        asked.chain(first).min_by_key(|(_, since)| *since)
    }

    fn late_at(&self) -> Option<Instant> {
        let (_, since) = self.longest()?;
        Some(since + timeout::placement(TIMEOUT)).max(self.grace_until)
    }

    /// Takes a candidate that has timed out.
    pub fn late(&mut self, now: Instant, is_crowded: impl FnOnce() -> bool) -> Option<Candidate> {
        self.late_at().filter(|due| *due <= now)?;
        let (id, since) = self.longest()?;
        if now < since + LONG_TIMEOUT && is_crowded() {
            self.grace_until = Some(now + TIMEOUT);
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

    /// A queue with as many queries sent as possible. Each query ID is the pid.
    fn burst(count: i32, now: Instant) -> Queue {
        let mut queue = Queue::default();
        for pid in (0..count).map(Pid) {
            queue.join(Candidate { pid, call: None }, now);
        }
        ask(&mut queue, now);
        queue
    }

    fn ask(queue: &mut Queue, now: Instant) {
        while let Some(one) = queue.next_to_ask() {
            queue.on_asked(one.pid.0 as u64, one, now);
        }
    }

    #[test]
    fn nothing_times_out_while_the_queue_advances() {
        let mut now = Instant::now();
        let mut queue = burst(1000, now);
        for pid in 0..1000 {
            assert!(queue.asked.len() <= MAX_QUERIES);
            now += TIMEOUT / 8;
            assert!(queue.late(now, || false).is_none());
            assert_eq!(queue.on_reply(pid as u64, now).unwrap().pid.0, pid);
            ask(&mut queue, now);
        }
        assert_eq!(queue.due(), None);
    }

    #[test]
    fn a_pause_ends_when_it_expires_or_the_load_drops() {
        let now = Instant::now();
        for (later, is_crowded) in [(POLL_INTERVAL, false), (MAX_PAUSE / 2, true)] {
            let mut queue = burst(100, now);
            queue.on_reply(0, now);
            queue.pause(Duration::from_secs(3600), 2, now);
            queue.wake(now, || true);
            assert!(queue.next_to_ask().is_none());
            assert_eq!(queue.due(), Some(now + POLL_INTERVAL));
            queue.wake(now + later, || is_crowded);
            assert_eq!(queue.next_to_ask().unwrap().pid.0, MAX_QUERIES as i32);
        }
    }

    #[test]
    fn all_candidates_time_out_without_replies() {
        let now = Instant::now();
        let mut queue = burst(100, now);
        assert_eq!(queue.due(), Some(now + TIMEOUT));
        assert_eq!(from_fn(|| queue.late(now + TIMEOUT, || false)).count(), 100);
    }

    #[test]
    fn overload_extends_the_timeout() {
        let now = Instant::now();
        let mut queue = burst(100, now);
        assert!(queue.late(now + TIMEOUT, || true).is_none());
        assert_eq!(queue.due(), Some(now + 2 * TIMEOUT));
        let late = from_fn(|| queue.late(now + LONG_TIMEOUT, || true));
        assert_eq!(late.count(), 100);
    }
}
