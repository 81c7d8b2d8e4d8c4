//! Recognizes syscalls that would keep a process at home, and that its runtime can do without.
//!
//! - libuv, as in Node.js and Julia, creates an io_uring for each event loop, or else uses epoll.
//! - Julia writes compiled code through `/proc/self/mem`, or else through a shared mapping, or else
//!   with mprotect(2).
//!
//! Other programs may need the same syscalls, so the runtime is identified by a symbol.

use std::time::Duration;

use super::abi::{SYS_MMAP, SYS_OPENAT};
use super::maps::{self, Mapping};
use super::mem::{self, word32, word64};
use super::tracked;

pub(crate) const SYS_IO_URING_SETUP: u64 = 425;
/// The entries and flags of libuv's rings for `epoll_ctl` and for file operations.
const RINGS: [(u32, u32); 2] = [(256, 0), (64, SETUP_SQPOLL)];
const SETUP_SQPOLL: u32 = 1 << 1;
const SETUP_NO_SQARRAY: u32 = 1 << 16;
/// The offset of `flags` in `struct io_uring_params`.
const FLAGS: u64 = 8;

const PT_LOAD: u32 = 1;
const PT_DYNAMIC: u32 = 2;
const DT_GNU_HASH: u64 = 0x6fff_fef5;
const PHDR_LEN: usize = 56;
/// Bounds on what is read from the process.
const MAX_SEGMENTS: usize = 8;
const MAX_DYNAMIC_LEN: u64 = 4096;
const MAX_CHAIN: u64 = 256;

const JULIA_OPEN_FLAGS: u32 = (libc::O_RDWR | libc::O_SYNC | libc::O_CLOEXEC) as u32;
/// The arguments with which Julia tests whether a file can hold code.
const JULIA_MMAP: [(usize, u32); 4] = [
    (0, 0),
    (1, 4096),
    (2, (libc::PROT_READ | libc::PROT_EXEC) as u32),
    (3, libc::MAP_SHARED as u32),
];
/// The syscalls to examine, with the indexes and values of their arguments.
pub(crate) const CANDIDATES: [(u64, &[(usize, u32)]); 4] = [
    (SYS_IO_URING_SETUP, &[(0, RINGS[0].0)]),
    (SYS_IO_URING_SETUP, &[(0, RINGS[1].0)]),
    (SYS_OPENAT, &[(2, JULIA_OPEN_FLAGS)]),
    (SYS_MMAP, &JULIA_MMAP),
];

pub(crate) fn is_candidate(nr: u64, args: &[u64; 6]) -> bool {
    let holds = |(at, value): &(usize, u32)| args[*at] as u32 == *value;
    CANDIDATES
        .iter()
        .any(|it| it.0 == nr && it.1.iter().all(holds))
}

/// Whether the syscall in which thread `tid` is blocked should fail.
pub(crate) fn is_denied(tid: i32, nr: u64, args: &[u64; 6]) -> bool {
    const OWN_MEMORY: &[u8] = b"/proc/self/mem\0";
    match nr {
        _ if !is_candidate(nr, args) => false,
        SYS_IO_URING_SETUP => is_libuv_ring(tid, args) == Some(true),
        SYS_OPENAT => {
            mem::read_vec(tid, args[1], OWN_MEMORY.len()).is_ok_and(|it| it == OWN_MEMORY)
                && is_julia(tid)
        }
        _ => is_julia(tid),
    }
}

/// Whether the file of a denied mmap(2) is one that Julia would have deleted after a success.
pub(crate) fn is_leftover(path: &str) -> bool {
    path.rsplit_once('/')
        .is_some_and(|(_, name)| name.starts_with("julia-codegen-"))
}

fn is_libuv_ring(tid: i32, args: &[u64; 6]) -> Option<bool> {
    let flags = read32(tid, args[1].wrapping_add(FLAGS))? & !SETUP_NO_SQARRAY;
    // syscall(3) has no stack frame.
    let caller = word64(&mem::read_vec(tid, stack_pointer(tid)?, 8).ok()?, 0);
    let is_caller = |code: &Mapping| (code.start..code.end).contains(&caller);
    Some(RINGS.contains(&(args[0] as u32, flags)) && has_symbol(tid, "uv_loop_init", is_caller))
}

fn is_julia(tid: i32) -> bool {
    has_symbol(tid, "jl_eval_string", |_| true)
}

/// Searches the ELF objects whose code passes `select`. A guest's mappings have no names.
fn has_symbol(tid: i32, name: &str, select: impl Fn(&Mapping) -> bool) -> bool {
    let (maps, magic) = (
        maps::maps(tid).unwrap_or_default(),
        u32::from_le_bytes(*b"\x7fELF"),
    );
    let search = |index: usize| {
        let mut segments = maps[..=index].iter().rev().take(MAX_SEGMENTS);
        let first = segments.find(|it| read32(tid, it.start) == Some(magic))?;
        defines(tid, hash_table(tid, first.start)?, name)
    };
    (maps.iter().enumerate())
        .any(|(index, it)| it.exec && select(it) && search(index) == Some(true))
}

fn read32(tid: i32, address: u64) -> Option<u32> {
    Some(word32(&mem::read_vec(tid, address, 4).ok()?, 0))
}

/// A notification can arrive before its thread has gone to sleep.
fn stack_pointer(tid: i32) -> Option<u64> {
    for _ in 0..1000 {
        match tracked::stack_pointer(tid).ok()? {
            None => std::thread::sleep(Duration::from_micros(500)),
            found => return found,
        }
    }
    None
}

/// The address of the GNU hash table of the object at `base`.
fn hash_table(tid: i32, base: u64) -> Option<u64> {
    let header = mem::read_vec(tid, base, 64).ok()?;
    let (e_phoff, e_phnum) = (word64(&header, 32), word32(&header, 56) as u16);
    let len = usize::from(e_phnum) * PHDR_LEN;
    let segments = mem::read_vec(tid, base.checked_add(e_phoff)?, len).ok()?;
    let address_and_len = |kind| {
        let found = segments.chunks(PHDR_LEN).find(|it| word32(it, 0) == kind)?;
        Some((word64(found, 16), word64(found, 40)))
    };
    let bias = base.checked_sub(address_and_len(PT_LOAD)?.0)?;
    let (address, len) = address_and_len(PT_DYNAMIC)?;
    let len = len.min(MAX_DYNAMIC_LEN) as usize;
    let dynamic = mem::read_vec(tid, bias.checked_add(address)?, len).ok()?;
    let entry = dynamic
        .as_chunks::<16>()
        .0
        .iter()
        .find(|it| word64(*it, 0) == DT_GNU_HASH)?;
    // glibc relocates this entry, and musl does not.
    let table = word64(entry, 8);
    Some(if table < base { table + bias } else { table })
}

/// Compares only the hash of the name.
fn defines(tid: i32, table: u64, name: &str) -> Option<bool> {
    let step = |hash: u32, byte: u8| hash.wrapping_mul(33).wrapping_add(byte.into());
    let hash = u64::from(name.bytes().fold(5381, step));
    let word = |index: u64| read32(tid, table.checked_add(4 * index)?).map(u64::from);
    let (buckets, first_symbol, buckets_at) = (word(0)?, word(1)?, 4 + 2 * word(2)?);
    let symbol = word(buckets_at + hash.checked_rem(buckets)?)?;
    let chain = buckets_at + buckets + symbol.checked_sub(first_symbol)?;
    // The lowest bit marks the end of the chain.
    let mut entries = (chain..chain + MAX_CHAIN).map_while(word);
    Some(entries.find(|it| it | 1 == hash | 1 || it & 1 == 1)? | 1 == hash | 1)
}
