//! A guest's memory as seen by its host, and where things may be put in the memory of its deputy.

use std::ops::Range;
use std::sync::Arc;

use super::Fds;
use crate::sys::mem;
pub(super) use crate::sys::mem::{word32, word64};
use crate::sys::procfs::Maps;

/// The guest cannot read (or write) all of the bytes asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault;

/// Why a string could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrError {
    /// A byte before its end is not readable.
    Fault,
    /// It has no end within the bytes allowed.
    TooLong,
}

/// The memory of a guest; its protections count as for the guest itself.
pub trait GuestMemory {
    /// Fills `buf` from `addr` on.
    fn read(&self, addr: u64, buf: &mut [u8]) -> Result<(), Fault>;
    /// The `len` bytes from `addr` on.
    fn read_vec(&self, addr: u64, len: usize) -> Result<Vec<u8>, Fault> {
        let mut bytes = vec![0; len];
        self.read(addr, &mut bytes)?;
        Ok(bytes)
    }
    /// Stores `data` at `addr`.
    fn write(&self, addr: u64, data: &[u8]) -> Result<(), Fault>;

    /// The stretch around `addr` that the guest can write, if it can; all, where that is not known beforehand.
    fn writable(&self, _addr: u64) -> Option<Range<u64>> {
        Some(0..u64::MAX)
    }

    /// Stores several parts in order; an implementation may do so in one step. On `Err` any of them may be stored.
    fn write_parts(&self, parts: &[(u64, &[u8])]) -> Result<(), Fault> {
        parts
            .iter()
            .try_for_each(|&(addr, data)| self.write(addr, data))
    }

    /// The bytes from `addr` up to and including the first NUL, at most `max` bytes.
    fn read_cstr(&self, addr: u64, max: usize) -> Result<Vec<u8>, StrError> {
        let mut bytes = Vec::new();
        while bytes.len() < max {
            let at = addr
                .checked_add(bytes.len() as u64)
                .ok_or(StrError::Fault)?;
            let to_page_end = (PAGE - at % PAGE) as usize;
            // Most strings are short: little at first, then by pages.
            let step = if bytes.is_empty() { 256 } else { PAGE as usize };
            let mut part = vec![0; to_page_end.min(step).min(max - bytes.len())];
            self.read(at, &mut part).map_err(|_| StrError::Fault)?;
            match part.iter().position(|&byte| byte == 0) {
                Some(end) => {
                    bytes.extend_from_slice(&part[..=end]);
                    return Ok(bytes);
                }
                None => bytes.extend_from_slice(&part),
            }
        }
        Err(StrError::TooLong)
    }
}

/// The memory of another process, of which this is a thread's number.
pub struct ProcessMemory(pub i32);

impl GuestMemory for ProcessMemory {
    fn read(&self, addr: u64, buf: &mut [u8]) -> Result<(), Fault> {
        mem::read_exact(self.0, addr, buf).map_err(|_| Fault)
    }

    fn read_vec(&self, addr: u64, len: usize) -> Result<Vec<u8>, Fault> {
        mem::read_vec(self.0, addr, len).map_err(|_| Fault)
    }

    fn write(&self, addr: u64, data: &[u8]) -> Result<(), Fault> {
        mem::write_all(self.0, addr, data).map_err(|_| Fault)
    }
}

/// The same with its mappings, to know where it cannot be written.
pub struct MappedMemory {
    pub memory: ProcessMemory,
    pub maps: Arc<Maps>,
}

impl GuestMemory for MappedMemory {
    fn read(&self, addr: u64, buf: &mut [u8]) -> Result<(), Fault> {
        self.memory.read(addr, buf)
    }

    fn read_vec(&self, addr: u64, len: usize) -> Result<Vec<u8>, Fault> {
        self.memory.read_vec(addr, len)
    }

    fn write(&self, addr: u64, data: &[u8]) -> Result<(), Fault> {
        self.memory.write(addr, data)
    }

    fn writable(&self, addr: u64) -> Option<Range<u64>> {
        self.maps.writable(addr).unwrap_or(Some(0..u64::MAX))
    }
}

/// Where a request may put things in its deputy's memory, and what must stay hidden there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    /// Base of the stub's range.
    pub stub: u64,
    /// A larger area mapped at home by an earlier request: address and length in bytes.
    pub big: Option<(u64, u64)>,
    /// Numbers of the channels' descriptors, which the program must not see.
    pub channels: Fds,
    /// Those of memory that the guest has, and not its home: what concerns them is done when it is back.
    pub held: Fds,
    /// The program's pid, as it knows it.
    pub pid: i32,
    /// Most bytes that one request of a `write` moves.
    pub piece: u64,
}

pub(super) const PAGE: u64 = 4096;
/// First address that no program can have (four-level page tables).
pub(super) const TASK_END: u64 = 0x7fff_ffff_f000;
/// Addresses below this are never mapped: they pass through, so that the home kernel finds the fault (or takes NULL as such).
pub(super) const LOWEST: u64 = 0x1_0000;
/// Stands for a pointer that the guest itself could not use: the home kernel refuses it where it would have refused the
/// original, so that errors come in the kernel's own order.
pub(super) const BAD: u64 = 0xffff_8000_0000_0000;

pub(super) fn bytes(mem: &dyn GuestMemory, addr: u64, len: usize) -> Result<Vec<u8>, Fault> {
    mem.read_vec(addr, len)
}

pub(super) fn u64_at(mem: &dyn GuestMemory, addr: u64) -> Result<u64, Fault> {
    let mut word = [0; 8];
    mem.read(addr, &mut word)?;
    Ok(u64::from_le_bytes(word))
}

/// As many of the `len` bytes at `addr` as are readable from its beginning, found page by page when not all are.
pub(super) fn readable(mem: &dyn GuestMemory, addr: u64, len: usize) -> Vec<u8> {
    if let Ok(all) = mem.read_vec(addr, len) {
        return all;
    }
    let mut buf = vec![0; len];
    let mut done = 0;
    while done < len {
        let Some(at) = addr.checked_add(done as u64) else {
            break;
        };
        let step = ((PAGE - at % PAGE) as usize).min(len - done);
        if mem.read(at, &mut buf[done..done + step]).is_err() {
            break;
        }
        done += step;
    }
    buf.truncate(done);
    buf
}
