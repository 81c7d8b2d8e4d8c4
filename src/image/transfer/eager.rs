//! What of a process's memory its threads, or the kernel for them, need first: it does not come late.

use crate::image::Thread;
use crate::image::format::ranges::{self, Range};
use crate::sys::abi;
use crate::sys::pagemap::PAGE;
use crate::sys::regs::REGS;
use crate::sys::regs::index::{FS_BASE, R8, R10, RDI, RIP, RSI, RSP};
use crate::syscall::Resume;

/// Behind a pointer to the middle of a structure, so much is needed with it, and before it.
const AROUND: u64 = 512;
/// Bytes of a `struct timespec`, and of a `struct pollfd`.
const TIME: u64 = 16;
const POLLED: u64 = 8;

/// The pages, ascending.
///
/// A kernel fails on some of its own accesses to memory that is not there, where it would have to wait (words of futexes), and some pages
/// are written while the process is built, or by home's kernel while it is away (rseq, the word that is cleared at a thread's end, what a call
/// gives with which that kernel goes on).
pub fn pages(threads: &[Thread]) -> Vec<Range> {
    let mut pages = Vec::new();
    for thread in threads.iter().filter(|thread| thread.regs.len() == REGS) {
        let mut need = |address: u64| {
            if address != 0 {
                let (start, end) = (
                    address.saturating_sub(AROUND),
                    address.saturating_add(AROUND),
                );
                pages.push(whole(start, end));
            }
        };
        for register in [RIP, RSP, FS_BASE] {
            need(thread.regs[register]);
        }
        for address in [thread.rseq.0, thread.robust.0, thread.clear_tid] {
            need(address);
        }
        if thread.interrupted.is_some() {
            [RDI, R8].into_iter().for_each(|at| need(thread.regs[at]));
        }
        if let Resume::RestartBlock { nr } = thread.resume {
            pages.push(given(nr, &thread.regs));
        }
    }
    ranges::sorted(pages)
}

/// Where a call stores what it gives besides its value.
fn given(nr: u64, regs: &[u64]) -> Range {
    let (start, len) = match nr {
        abi::SYS_POLL => (regs[RDI], regs[RSI].saturating_mul(POLLED)),
        abi::SYS_CLOCK_NANOSLEEP => (regs[R10], TIME),
        _ => (regs[RSI], TIME),
    };
    whole(start, start.saturating_add(len))
}

/// The pages from one address to another; what an argument holds need not be one at all (`wait4` of -1).
fn whole(start: u64, end: u64) -> Range {
    let last = u64::MAX / PAGE * PAGE;
    let end = end.checked_next_multiple_of(PAGE).unwrap_or(last);
    (start / PAGE * PAGE, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_thread_needs_first_is_whole_pages() {
        let mut regs = vec![0; REGS];
        (regs[RSP], regs[RDI]) = (0x7000_0010, 0x9000);
        let mut thread = Thread {
            regs,
            rseq: (0x5fe0, 32, 0),
            ..Thread::default()
        };
        let stack = (0x6fff_f000, 0x7000_1000);
        assert_eq!(pages(&[thread.clone()]), [(0x5000, 0x7000), stack]);
        thread.interrupted = Some((202, -512));
        let (rseq, word) = ((0x5000, 0x7000), (0x8000, 0xa000));
        assert_eq!(pages(&[thread.clone()]), [rseq, word, stack]);
        thread.regs[RDI] = u64::MAX;
        assert_eq!(pages(&[thread.clone()])[..2], [rseq, stack]);
        (thread.regs[RDI], thread.regs[RSI]) = (0x0100_0ff0, 3);
        (thread.interrupted, thread.resume) = (None, Resume::RestartBlock { nr: abi::SYS_POLL });
        let polled = (0x0100_0000, 0x0100_2000);
        assert_eq!(pages(&[thread]), [rseq, polled, stack]);
    }
}
