//! A process-shared `sem_t` of glibc 2.21 or later. Its first word has the value in the low half,
//! which is the futex, and the number of waiters in the high half.

use super::machine::{Fault, Machine, syscall};
use super::queue::{Deadline, checked};
use super::request::Status;

const SYS_FUTEX: u64 = 202;
const FUTEX_WAIT: u64 = 0;
const FUTEX_WAKE: u64 = 1;
const EAGAIN: i64 = 11;
const WAITER: u64 = 1 << 32;
const MAX_VALUE: u32 = i32::MAX as u32;
/// The `int` after the first word. musl has 0 there.
const SHARED: u32 = 128;

#[derive(Clone, Copy)]
pub struct Semaphore(pub u64);

impl Semaphore {
    pub fn has_known_layout(self, machine: &impl Machine) -> bool {
        machine
            .load(self.0 + 8)
            .is_ok_and(|word| word as u32 == SHARED)
    }

    pub fn wait(self, machine: &impl Machine, deadline: &mut Deadline) -> Result<(), Status> {
        let take_or_join = |word: u64| match word as u32 {
            0 => word.wrapping_add(WAITER),
            _ => word - 1,
        };
        while machine.update(self.0, take_or_join)? as u32 == 0 {
            let args = [self.0, FUTEX_WAIT, 0, deadline.time_left(), 0, 0];
            let result = machine.abortable(SYS_FUTEX, args);
            machine.update(self.0, |word| word.wrapping_sub(WAITER))?;
            if result != -EAGAIN {
                checked(result)?;
            }
        }
        Ok(())
    }

    pub fn post(self, machine: &impl Machine) -> Result<(), Fault> {
        let add = |word: u64| word + u64::from((word as u32) < MAX_VALUE);
        if machine.update(self.0, add)? >= WAITER {
            // SAFETY: it writes no memory.
            unsafe { syscall(SYS_FUTEX, [self.0, FUTEX_WAKE, 1, 0, 0, 0]) };
        }
        Ok(())
    }
}
