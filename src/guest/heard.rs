//! CPU time at home, as home has told it. While the deputies are asked for nothing they use none, and it stays what it was; what they use
//! for a moment after that is added later. So most calls that tell CPU time are answered here, and the guest reads the clock of its process
//! by itself: it adds a word of its memory to what its own kernel has counted (`image::vdso::clock`).

use std::time::{Duration, Instant};

use crate::sys::abi;
use crate::sys::cpu_time::CpuTime;
use crate::sys::mem::ProcMem;
use crate::syscall::usage::Whose;

/// For so long home is not asked again, though it may have used some.
const SOON: Duration = Duration::from_millis(10);
/// The unit in which `times` tells how late it is.
const TICK: Duration = Duration::from_millis(10);

/// Which call was answered: number, first argument if that is no address, and thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockCall {
    nr: u64,
    of: u64,
    tid: i32,
}

impl ClockCall {
    /// `None` for calls that must be made at home each time: they tell of others.
    pub fn of(nr: u64, args: &[u64; 6], tid: i32, whose: Whose) -> Option<ClockCall> {
        let of = if nr == abi::SYS_TIMES { 0 } else { args[0] };
        let tid = if matches!(whose, Whose::Thread(_)) {
            tid
        } else {
            0
        };
        let own = !matches!(whose, Whose::Waited | Whose::Of(_));
        own.then_some(ClockCall { nr, of, tid })
    }

    /// Where its answer goes, and how long that is.
    pub fn place(&self, args: &[u64; 6]) -> (u64, usize) {
        match self.nr {
            abi::SYS_TIMES => (args[0], 32),
            abi::SYS_GETRUSAGE => (args[1], 144),
            _ => (args[1], 16),
        }
    }
}

/// Home's answer to a call.
#[derive(Clone, Debug)]
pub struct ClockAnswer {
    pub question: ClockCall,
    pub result: i64,
    pub bytes: Vec<u8>,
    /// CPU time that children have used away from home.
    pub children: CpuTime,
    /// How many requests the deputies had been sent.
    pub requests: u64,
    pub came: Instant,
}

impl ClockAnswer {
    /// Whether it holds still.
    fn holds(&self, requests: u64) -> bool {
        self.requests == requests || self.came.elapsed() < SOON
    }

    /// The result of the same call now.
    pub fn result(&self) -> i64 {
        match self.question.nr {
            abi::SYS_TIMES => {
                let ticks = self.came.elapsed().as_nanos() / TICK.as_nanos();
                self.result.wrapping_add(ticks as i64)
            }
            _ => self.result,
        }
    }
}

#[derive(Debug)]
pub struct Heard {
    answers: Vec<ClockAnswer>,
    clock: Option<Clock>,
}

/// The guest's own way to the clock of its process.
#[derive(Debug)]
struct Clock {
    guest: i32,
    /// Most never ask for the time.
    memory: Option<ProcMem>,
    word: u64,
    /// Since when it is open.
    since: Option<Instant>,
}

impl Clock {
    /// Whether the guest has been given this to add.
    fn write(&mut self, ns: u64) -> bool {
        if self.memory.is_none() {
            self.memory = ProcMem::open(self.guest).ok();
        }
        let write = |memory: &ProcMem| memory.write_all(self.word, &ns.to_le_bytes()).is_ok();
        self.memory.as_ref().is_some_and(write)
    }
}

impl Heard {
    /// `word`: address in the memory of `guest` of what is added to the clock.
    pub fn new(guest: i32, word: Option<u64>) -> Heard {
        let clock = word.map(|word| Clock {
            guest,
            memory: None,
            word,
            since: None,
        });
        Heard {
            answers: Vec::new(),
            clock,
        }
    }

    /// Of a child that has just been made, which has a copy of the memory.
    pub fn of_child(&self, child: i32) -> Heard {
        let word = self.clock.as_ref().map(|clock| clock.word);
        let is_open = self.clock.as_ref().is_some_and(|own| own.memory.is_some());
        let mut heard = Heard::new(child, word);
        if let Some(clock) = heard.clock.as_mut().filter(|_| is_open) {
            // It asks, then, as its parent's time is not its own.
            clock.write(0);
        }
        heard
    }

    pub fn find(&self, question: ClockCall, requests: u64) -> Option<&ClockAnswer> {
        let mut answers = self.answers.iter();
        let answer = answers.find(|answer| answer.question == question)?;
        answer.holds(requests).then_some(answer)
    }

    pub fn keep(&mut self, answer: ClockAnswer) {
        self.answers
            .retain(|old| old.question != answer.question && old.holds(answer.requests));
        self.answers.push(answer);
    }

    /// From now on the guest adds so many nanoseconds by itself.
    pub fn open_clock(&mut self, ns: u64) {
        if let Some(clock) = &mut self.clock {
            clock.since = clock.write(ns).then(Instant::now);
        }
    }

    /// Home is asked for something, `now`, and uses CPU time for it: the guest asks for its clock again, the next time.
    pub fn home_works(&mut self, now: Instant) {
        if let Some(clock) = &mut self.clock
            && clock
                .since
                .is_some_and(|since| now.duration_since(since) > SOON)
        {
            clock.since = None;
            // Of a guest that has ended nobody asks.
            clock.write(0);
        }
    }

    /// Children may have been waited for: what they used is the process's children's now.
    pub fn waited(&mut self) {
        self.answers.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(nr: u64, requests: u64, age: Duration) -> ClockAnswer {
        let args = [7, 8, 0, 0, 0, 0];
        ClockAnswer {
            question: ClockCall::of(nr, &args, 5, Whose::Own).unwrap(),
            result: 100,
            bytes: Vec::new(),
            children: CpuTime::default(),
            requests,
            came: Instant::now() - age,
        }
    }

    #[test]
    fn answers_hold_as_long_as_home_does_nothing() {
        let mut heard = Heard::new(0, None);
        let old = answer(abi::SYS_GETRUSAGE, 3, 100 * SOON);
        heard.keep(old.clone());
        assert!(heard.find(old.question, 3).is_some());
        assert!(heard.find(old.question, 4).is_none());
        heard.keep(answer(abi::SYS_GETRUSAGE, 3, Duration::ZERO));
        assert!(heard.find(old.question, 4).is_some());
        heard.waited();
        assert!(heard.find(old.question, 3).is_none());
    }

    #[test]
    fn times_goes_on() {
        let times = answer(abi::SYS_TIMES, 3, 5 * TICK);
        assert!(times.result() >= 105);
        assert_eq!(times.question.place(&[9, 0, 0, 0, 0, 0]), (9, 32));
        assert_eq!(answer(abi::SYS_GETRUSAGE, 3, 5 * TICK).result(), 100);
        assert_eq!(ClockCall::of(61, &[0; 6], 5, Whose::Waited), None);
    }
}
