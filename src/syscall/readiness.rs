//! `poll`, `ppoll`, `select` and `pselect6` as one kind of call, for a host that answers them itself.

use std::time::Duration;

use super::interrupted::timeouts::{has_wrong_mask, time_out_ns};
use super::memory::{Fault, GuestMemory};
use super::row::TimeOut;
use super::streams::{MOST_POLLED, Polled, selected};
use super::table;
use crate::sys::abi;

/// What `select` asks of the descriptors in each of its sets, and what keeps one in it besides: the end of the other side, and errors.
const SETS: [(u16, u16); 3] = [(0xc1, 0x18), (0x304, 0x08), (0x02, 0)];
/// There is no such descriptor.
const INVALID: u16 = 0x20;

/// A wait for descriptors.
#[derive(Debug)]
pub struct PollWait {
    pub polled: Vec<Polled>,
    /// `None`: for ever.
    pub time: Option<Duration>,
    nr: u64,
    args: [u64; 6],
}

/// Whether the call is one.
pub fn waits(nr: u64) -> bool {
    matches!(nr, abi::SYS_POLL | abi::SYS_PPOLL) || is_select(nr)
}

fn is_select(nr: u64) -> bool {
    matches!(nr, abi::SYS_SELECT | abi::SYS_PSELECT6)
}

/// Where a call has its time-out, in units of how many nanoseconds; `None`: in no memory.
fn time_in_memory(nr: u64, args: &[u64; 6]) -> Option<(u64, u32)> {
    let (arg, unit) = match table::find(nr)?.time_out? {
        TimeOut::Timespec(arg) => (arg, 1),
        TimeOut::Timeval(arg) => (arg, 1000),
        TimeOut::Millis(_) => return None,
    };
    Some((args[arg as usize], unit)).filter(|(addr, _)| *addr != 0)
}

impl PollWait {
    /// `None`: it brings a very long list, or the kernel would refuse it.
    pub fn of(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<PollWait> {
        let time = time_out_ns(nr, args, mem).map(Duration::from_nanos);
        if has_wrong_mask(nr, args, mem) || time.is_none() && time_in_memory(nr, args).is_some() {
            return None;
        }
        let polled = match is_select(nr) {
            true => members(args, mem)?,
            false => Polled::list(mem, args[0], args[1])?,
        };
        Some(PollWait {
            polled,
            time,
            nr,
            args: *args,
        })
    }

    /// Its result as things are; `None`: an error.
    pub fn ready(&self) -> Option<usize> {
        let all = self.polled.iter();
        if !is_select(self.nr) {
            return Some(all.filter(|one| one.happened != 0).count());
        }
        let is_valid = all.clone().all(|one| one.happened & INVALID == 0);
        is_valid.then(|| SETS.iter().map(|set| self.left_in(*set).count()).sum())
    }

    fn left_in(&self, (asked, besides): (u16, u16)) -> impl Iterator<Item = usize> {
        let stays =
            move |one: &&Polled| one.wanted == asked && one.happened & (asked | besides) != 0;
        self.polled.iter().filter(stays).map(|one| one.fd as usize)
    }

    /// Tells the program what has happened.
    pub fn store(&self, mem: &dyn GuestMemory) -> Result<(), Fault> {
        if !is_select(self.nr) {
            return mem.write(self.args[0], &Polled::bytes(&self.polled));
        }
        let sets = SETS.iter().zip(&self.args[1..]);
        for (set, at) in sets.filter(|(_, at)| **at != 0) {
            let mut bits = vec![0; (self.args[0] as u32).div_ceil(64) as usize * 8];
            self.left_in(*set)
                .for_each(|fd| bits[fd / 8] |= 1 << (fd % 8));
            mem.write(*at, &bits)?;
        }
        Ok(())
    }

    /// Tells it how much of its time is left, if it has that in memory. That need not be writable.
    pub fn store_time(&self, mem: &dyn GuestMemory, left: Duration) {
        let has_some = self.time.is_some_and(|time| !time.is_zero());
        if let Some((at, unit)) = time_in_memory(self.nr, &self.args).filter(|_| has_some) {
            let words = [left.as_secs(), u64::from(left.subsec_nanos() / unit)];
            let _ = mem.write(at, words.map(u64::to_le_bytes).as_flattened());
        }
    }
}

/// An entry for each member of each set of a `select`.
fn members(args: &[u64; 6], mem: &dyn GuestMemory) -> Option<Vec<Polled>> {
    let mut polled = Vec::new();
    for ((wanted, _), at) in SETS.into_iter().zip(&args[1..]) {
        let one = |fd| Polled {
            fd,
            wanted,
            happened: 0,
        };
        polled.extend(selected(mem, args[0], &[*at])?.into_iter().map(one));
    }
    Some(polled).filter(|polled| polled.len() as u64 <= MOST_POLLED)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use super::*;
    use crate::syscall::ProcessMemory;

    #[test]
    fn a_select_is_answered_as_by_the_kernel() {
        // To read, to write, seconds and microseconds.
        let words = [0b1_0000_1110, 0b1100, 2, 1_500_000].map(AtomicU64::new);
        let at = |word: usize| words[word].as_ptr() as u64;
        let memory = ProcessMemory(std::process::id() as i32);
        let args = [4, at(0), at(1), 0, at(2), 0];
        let mut wait = PollWait::of(abi::SYS_SELECT, &args, &memory).unwrap();
        assert_eq!(wait.time, Some(Duration::from_millis(3500)));
        let fds: Vec<i32> = wait.polled.iter().map(|one| one.fd).collect();
        assert_eq!((fds, wait.ready()), (vec![1, 2, 3, 2, 3], Some(0)));
        // The other side of 2 has ended, and 3 has an error.
        for (one, happened) in wait.polled.iter_mut().zip([0, 0x10, 0x08, 0x10, 0x08]) {
            one.happened = happened;
        }
        assert_eq!(wait.ready(), Some(3));
        wait.store(&memory).unwrap();
        wait.store_time(&memory, Duration::from_millis(1250));
        let stored = words.each_ref().map(|word| word.load(SeqCst));
        assert_eq!(stored, [0b1100, 0b1000, 1, 250_000]);
        wait.polled[0].happened = INVALID;
        assert_eq!(wait.ready(), None);
        // With a mask that is too short, and with a time that cannot be read.
        assert!(PollWait::of(abi::SYS_PPOLL, &[0, 0, 0, at(0), 8, 0], &memory).is_some());
        assert!(PollWait::of(abi::SYS_PPOLL, &[0, 0, 0, at(0), 4, 0], &memory).is_none());
        assert!(PollWait::of(abi::SYS_SELECT, &[4, at(0), 0, 0, 8, 0], &memory).is_none());
    }
}
