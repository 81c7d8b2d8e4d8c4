//! Times after which a process gets a signal: its alarm, and the timers that it has made.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::image::format::calls::Calls;
use crate::image::format::error::ImageError;
use crate::sys::inject::Injector;
use crate::sys::{abi, mem, procfs};

/// Numbers of timers that are tried out one after the other, where the kernel does not give a wanted one.
const MOST: i32 = 10_000;
const PR_TIMER_CREATE_RESTORE_IDS: u64 = 77;
/// `SIGEV_SIGNAL`, `SIGEV_NONE`, `SIGEV_THREAD_ID`.
const SIGNAL: i32 = 0;
const NONE: i32 = 1;
const THREAD: i32 = 4;

/// How long it is until then, and from then on between two; zero: it is not set, or comes once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Due {
    pub left: Duration,
    pub interval: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarms {
    /// `ITIMER_REAL`, by which `alarm` works.
    pub real: Due,
    pub timers: Vec<Timer>,
}

/// One that `timer_create` has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timer {
    pub id: i32,
    pub clock: i32,
    pub signal: i32,
    /// What the signal tells.
    pub value: u64,
    /// The thread that gets it; `None`: the process does.
    pub thread: Option<i32>,
    /// Nobody gets one.
    pub silent: bool,
    pub due: Due,
}

/// Those of a process that stands still.
///
/// # Errors
///
/// When it has ended.
pub fn of(calls: &mut impl Calls, pid: i32) -> io::Result<Alarms> {
    const REAL: u64 = 0;
    let (_, real) = calls.call_out(abi::SYS_GETITIMER, [REAL, 0, 0, 0, 0, 0], 1, 32)?;
    let mut timers = Vec::new();
    for timer in procfs::timers(pid)? {
        let args = [timer.id as u64, 0, 0, 0, 0, 0];
        let (result, due) = calls.call_out(abi::SYS_TIMER_GETTIME, args, 1, 32)?;
        if result == 0 {
            timers.push(Timer {
                id: timer.id,
                clock: timer.clock,
                signal: timer.signal,
                value: timer.value,
                thread: timer.thread,
                silent: timer.silent,
                due: decode(&due, 1),
            });
        }
    }
    let mut real = decode(&real, 1000);
    if real.left.is_zero() {
        // One that repeats is set again only when its signal is taken.
        real.left = real.interval;
    }
    Ok(Alarms { real, timers })
}

/// Two times, of which the kernel gives the fraction in units of so many nanoseconds: interval and what is left.
fn decode(bytes: &[u8], unit: u64) -> Due {
    let time = |at: usize| {
        let [seconds, fraction] = [at, at + 8].map(|at| match bytes.len() >= at + 8 {
            true => mem::word64(bytes, at),
            false => 0,
        });
        Duration::new(seconds, (fraction * unit).min(999_999_999) as u32)
    };
    Due {
        interval: time(0),
        left: time(16),
    }
}

fn encode(due: Due, unit: u64) -> Vec<u8> {
    let time = |time: Duration| {
        [
            time.as_secs(),
            u64::from(time.subsec_nanos()).div_ceil(unit),
        ]
    };
    let words = [time(due.interval), time(due.left)].concat();
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

impl Alarms {
    /// How many of those that come once have not come yet.
    pub fn to_come(&self) -> usize {
        let all = self.timers.iter().map(|timer| timer.due).chain([self.real]);
        all.filter(|due| due.interval.is_zero() && !due.left.is_zero())
            .count()
    }

    /// Has a process have them, with the numbers `threads` for those that `timer_create` was told. `room`: memory for what calls point to.
    ///
    /// # Errors
    ///
    /// Which could not be set.
    pub(crate) fn set(
        &self,
        injector: &mut Injector,
        room: u64,
        threads: &[(i32, i32)],
    ) -> io::Result<()> {
        let pid = injector.pid()?;
        if self.real.left > Duration::ZERO {
            mem::write_all(pid, room, &encode(self.real, 1000))?;
            injector.call(abi::SYS_SETITIMER, [0, room, 0, 0, 0, 0])?;
        }
        if self.timers.is_empty() {
            return Ok(());
        }
        // Kernels before 6.15 give the next number.
        let _ = injector.raw_call(abi::SYS_PRCTL, [PR_TIMER_CREATE_RESTORE_IDS, 1, 0, 0, 0, 0])?;
        for timer in &self.timers {
            timer.create(injector, room, threads)?;
            mem::write_all(pid, room, &encode(timer.due, 1))?;
            let args = [timer.id as u64, 0, room, 0, 0, 0];
            injector.call(abi::SYS_TIMER_SETTIME, args)?;
        }
        let _ = injector.raw_call(abi::SYS_PRCTL, [PR_TIMER_CREATE_RESTORE_IDS, 0, 0, 0, 0, 0])?;
        Ok(())
    }
}

impl Timer {
    fn create(&self, injector: &mut Injector, room: u64, threads: &[(i32, i32)]) -> io::Result<()> {
        let pid = injector.pid()?;
        let thread = self.thread.map(|tid| {
            let now = threads.iter().find(|(before, _)| *before == tid);
            now.map_or(tid, |(_, now)| *now)
        });
        let how = match thread {
            _ if self.silent => NONE,
            Some(_) => THREAD,
            None => SIGNAL,
        };
        let mut event = self.value.to_le_bytes().to_vec();
        event.extend(
            [self.signal, how, thread.unwrap_or(0)]
                .iter()
                .flat_map(|word| word.to_le_bytes()),
        );
        event.resize(64, 0);
        for _ in 0..MOST {
            event.truncate(64);
            event.extend(self.id.to_le_bytes());
            mem::write_all(pid, room, &event)?;
            injector.call(
                abi::SYS_TIMER_CREATE,
                [self.clock as u64, room, room + 64, 0, 0, 0],
            )?;
            let mut made = [0; 4];
            mem::read_exact(pid, room + 64, &mut made)?;
            let made = i32::from_le_bytes(made);
            if made == self.id {
                return Ok(());
            }
            injector.call(abi::SYS_TIMER_DELETE, [made as u64, 0, 0, 0, 0, 0])?;
            if made > self.id {
                break;
            }
        }
        Err(ImageError::TimerId.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_they_are_written() {
        let due = Due {
            left: Duration::new(3, 5_000),
            interval: Duration::from_millis(7),
        };
        for unit in [1, 1000] {
            assert_eq!(decode(&encode(due, unit), unit), due);
        }
        assert_eq!(decode(&[], 1), Due::default());
    }
}
