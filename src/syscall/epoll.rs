//! The calls of `epoll`, for a host that knows more of some descriptors than home does.

use std::time::Duration;

use super::interrupted::timeouts::{has_wrong_mask, time_out_ns};
use super::memory::{Fault, GuestMemory, word32, word64};
use crate::sys::abi;

/// What is told once for each time that it comes about (`EPOLLET`).
pub const EDGE: u32 = 1 << 31;
/// `EPOLLONESHOT` and `EPOLLEXCLUSIVE`: only the kernel can keep count of these.
pub const UNUSUAL: u32 = 1 << 30 | 1 << 28;
/// What `epoll_ctl` does.
pub const REMOVES: u64 = 2;
pub const CHANGES: u64 = 3;
/// More are not told at once.
const MOST: u64 = 1024;

/// An `epoll_event`: what is waited for or has happened, and the program's word for the descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    pub events: u32,
    pub data: u64,
}

impl Readiness {
    pub const LEN: usize = 12;

    pub fn all(bytes: &[u8]) -> impl Iterator<Item = Readiness> {
        bytes
            .as_chunks::<{ Readiness::LEN }>()
            .0
            .iter()
            .map(|one| Readiness {
                events: word32(one, 0),
                data: word64(one, 4),
            })
    }

    pub fn at(mem: &dyn GuestMemory, addr: u64) -> Option<Readiness> {
        Readiness::all(&mem.read_vec(addr, Readiness::LEN).ok()?).next()
    }

    pub fn bytes(self) -> Vec<u8> {
        [&self.events.to_le_bytes()[..], &self.data.to_le_bytes()].concat()
    }
}

/// Whether the call waits for a list.
pub fn waits(nr: u64) -> bool {
    matches!(
        nr,
        abi::SYS_EPOLL_WAIT | abi::SYS_EPOLL_PWAIT | abi::SYS_EPOLL_PWAIT2
    )
}

/// Such a call.
#[derive(Debug)]
pub struct ListWait {
    pub list: i32,
    /// How many it has room for.
    pub most: usize,
    /// `None`: for ever.
    pub time: Option<Duration>,
    to: u64,
}

impl ListWait {
    /// `None`: the kernel would refuse it.
    pub fn of(nr: u64, args: &[u64; 6], mem: &dyn GuestMemory) -> Option<ListWait> {
        let time = time_out_ns(nr, args, mem).map(Duration::from_nanos);
        let is_wrong = time.is_none() && nr == abi::SYS_EPOLL_PWAIT2 && args[3] != 0;
        let (to, most) = (args[1], u64::try_from(args[2] as i32).ok()?.min(MOST));
        // What home has told once cannot be put back.
        let fits = || {
            let mut ends = [to, to.wrapping_add(most * Readiness::LEN as u64 - 1)].into_iter();
            ends.all(|at| mem.writable(at).is_some())
        };
        (most > 0 && !has_wrong_mask(nr, args, mem) && !is_wrong && fits()).then_some(ListWait {
            list: args[0] as i32,
            most: most as usize,
            time,
            to,
        })
    }

    /// Tells the program what has happened.
    pub fn store(&self, mem: &dyn GuestMemory, happened: &[Readiness]) -> Result<(), Fault> {
        let bytes: Vec<u8> = happened.iter().flat_map(|one| one.bytes()).collect();
        match bytes.is_empty() {
            true => Ok(()),
            false => mem.write(self.to, &bytes),
        }
    }
}
