//! Sleeps of the guest, waited out by the host so that they can move with it.

use std::io;
use std::time::{Duration, Instant};

use crate::guest::process::Guest;
use crate::guest::thread::{Phase, Sleep};
use crate::sys::abi::{EFAULT, EINVAL, ERESTARTNOHAND};
use crate::sys::mem;
use crate::sys::seccomp::Notification;
use crate::sys::tracked::clock_ns;
use crate::syscall::Resume;

const TIMER_ABSTIME: u64 = 1;
const CLOCK_MONOTONIC: u64 = 1;
const CLOCK_BOOTTIME: u64 = 7;

impl Guest {
    /// Begins a sleep: `nanosleep` is `clock_nanosleep(CLOCK_MONOTONIC, 0, …)`.
    pub fn sleep(
        &mut self,
        t: usize,
        notification: Notification,
        (clock, flags): (u64, u64),
        (request, remainder): (u64, u64),
    ) -> io::Result<()> {
        let mut bytes = [0; 16];
        if mem::read_exact(self.threads[t].tid, request, &mut bytes).is_err() {
            return self.complete(t, &notification, -i64::from(EFAULT));
        }
        let (seconds, nanos) = split(&bytes);
        if seconds < 0 || !(0..1_000_000_000).contains(&nanos) {
            return self.complete(t, &notification, -i64::from(EINVAL));
        }
        let wanted = Duration::new(seconds as u64, nanos as u32);
        let absolute = flags & TIMER_ABSTIME != 0;
        let left = match self.threads[t].resume.take_time(notification.nr as u64) {
            Some(left) => left,
            None if absolute => wanted.saturating_sub(self.guest_clock(clock)?),
            None => wanted,
        };
        let until = Instant::now() + left.min(Duration::from_secs(1 << 32));
        self.threads[t].enter(Phase::Sleeping(Sleep {
            notification,
            until,
            remainder,
            absolute,
        }));
        self.wake_sleeper(t)
    }

    /// The guest's view of a clock: its monotonic clocks are those of home.
    fn guest_clock(&self, clock: u64) -> io::Result<Duration> {
        let here = clock_ns(clock as i32)? as i64;
        let offset = match clock {
            CLOCK_MONOTONIC => self.ahead.0,
            CLOCK_BOOTTIME => self.ahead.1,
            _ => 0,
        };
        Ok(Duration::from_nanos((here + offset).max(0) as u64))
    }

    /// Ends a sleep whose time is over.
    pub fn check_sleep(&mut self, t: usize) -> io::Result<()> {
        match self.threads[t].phase() {
            Phase::Sleeping(sleep) if Instant::now() >= sleep.until => {
                let notification = sleep.notification;
                self.complete(t, &notification, 0)
            }
            _ => Ok(()),
        }
    }

    /// Interrupts a sleep if a handler is to run. It goes on if none does after all, here or where the guest arrives.
    pub fn wake_sleeper(&mut self, t: usize) -> io::Result<()> {
        let sleep = match self.threads[t].phase() {
            _ if !self.has_deliverable(t) => return Ok(()),
            Phase::Sleeping(sleep) => sleep,
            Phase::Mail(_) => return self.interrupt_mail(t),
            Phase::Shortcut { .. } => return self.interrupt_shortcut(t),
            _ => return Ok(()),
        };
        let (notification, remainder) = (sleep.notification, sleep.remainder);
        let left = sleep.until.saturating_duration_since(Instant::now());
        if !sleep.absolute
            && remainder != 0
            && mem::write_all(self.threads[t].tid, remainder, &join(left)).is_err()
        {
            return self.complete(t, &notification, -i64::from(EFAULT));
        }
        self.interrupt_sleep(t)
    }

    /// Stops a sleep; the rest is slept when the call is made again, here or where the guest arrives.
    pub fn interrupt_sleep(&mut self, t: usize) -> io::Result<()> {
        let Phase::Sleeping(sleep) = self.threads[t].phase() else {
            return Ok(());
        };
        let (notification, left) = (
            sleep.notification,
            sleep.until.saturating_duration_since(Instant::now()),
        );
        self.threads[t].resume = Resume::until(notification.nr as u64, left);
        self.complete(t, &notification, -ERESTARTNOHAND)
    }
}

fn split(bytes: &[u8; 16]) -> (i64, i64) {
    let word = |at: usize| i64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    (word(0), word(8))
}

/// A duration as a `timespec`.
pub fn join(left: Duration) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&left.as_secs().to_le_bytes());
    bytes[8..].copy_from_slice(&u64::from(left.subsec_nanos()).to_le_bytes());
    bytes
}
