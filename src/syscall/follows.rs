//! Calls by which a process sets what its home and the kernel where it runs both keep. Home makes them first.

use super::nr;
use crate::sys::limits::{RLIMIT_AS, RLIMIT_DATA, RLIMIT_STACK};

const SET_TIMER_SLACK: u32 = 29;
const MACHINE_CHECKS: u32 = 33;
const SET_HUGE_PAGES_OFF: u32 = 41;
const ASK_STATE: u32 = 0x1023;
const ONLY_ASKS: u32 = u32::MAX;
const OF_MEMORY: [u32; 3] = [RLIMIT_DATA, RLIMIT_STACK, RLIMIT_AS];

/// What is to be done where the process runs when home has made a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follows {
    Nothing,
    /// The same call.
    Same,
    /// The threads get the policy, nice value and CPU numbers that they have at home now.
    Scheduling,
    /// This kind of memory may have another limit.
    Limit(u32),
}

/// Of call `nr`, if it has not failed.
pub fn follows(nr: u64, args: &[u64; 6]) -> Follows {
    match (nr, args[0] as u32) {
        (nr::PRCTL, SET_TIMER_SLACK | MACHINE_CHECKS | SET_HUGE_PAGES_OFF) => Follows::Same,
        (nr::ARCH_PRCTL, ASK_STATE) => Follows::Same,
        (nr::PERSONALITY, persona) if persona != ONLY_ASKS => Follows::Same,
        (nr::SETPRIORITY | nr::SCHED_SETSCHEDULER | nr::SCHED_SETATTR, _) => Follows::Scheduling,
        (nr::SCHED_SETAFFINITY, _) => Follows::Scheduling,
        (nr::SETRLIMIT, what) if OF_MEMORY.contains(&what) => Follows::Limit(what),
        (nr::PRLIMIT64, _) if OF_MEMORY.contains(&(args[1] as u32)) && args[2] != 0 => {
            Follows::Limit(args[1] as u32)
        }
        _ => Follows::Nothing,
    }
}
