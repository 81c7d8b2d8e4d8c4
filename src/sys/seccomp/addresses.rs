//! Filter code that catches syscalls whose arguments point into given address ranges.
//!
//! BPF has 32-bit registers, so it compares page numbers modulo 2³². It catches a few other
//! syscalls too.

use std::ops::Range;

use libc::{BPF_ADD, BPF_ALU, BPF_IMM, BPF_JGE, BPF_JMP, BPF_LD, BPF_LSH, BPF_MEM};
use libc::{BPF_MISC, BPF_NEG, BPF_RSH, BPF_ST, BPF_TAX, BPF_X};

use super::{AND, CALLER_HIGH, CALLER_LOW, HIGH, INSTRUCTION, JUMP_EQ, LOAD, OFFSET_NR, RETURN};
use super::{Verdict, action, put, word_of};
use crate::sys::abi::PAGE;

/// Keeps every jump within 255 instructions.
const MAX_RANGES: usize = 32;
/// The length of the architecture check with which a program starts.
const PROLOGUE: usize = 3 * INSTRUCTION;
/// Scratch words: the pages that follow the first, and the negated number of the first.
const EXTENT: u32 = 0;
const START: u32 = 1;

/// An argument that is an address in each of `syscalls`.
pub(crate) struct AddressArg {
    pub index: usize,
    /// The next argument is a length in bytes.
    pub has_len: bool,
    pub syscalls: &'static [u64],
}

/// Extends a [`program`](super::program): a syscall gets `verdict` if one of `args` reaches into
/// one of the ascending `ranges`, unless it is made from the page at `exempt`.
pub(crate) fn catch(
    program: &mut Vec<u8>,
    args: &[AddressArg],
    ranges: &[Range<u64>],
    exempt: u64,
    verdict: Verdict,
) {
    let (mut code, ranges) = (Vec::new(), coalesced(ranges));
    for arg in args {
        let mut tests = range_tests(arg, &ranges);
        put(&mut tests, RETURN, 0, 0, action(verdict));
        let len = (tests.len() / INSTRUCTION) as u8;
        put(&mut code, LOAD, 0, 0, OFFSET_NR);
        for (left, nr) in arg.syscalls.iter().enumerate().rev() {
            let otherwise = if left == 0 { 5 + len } else { 0 };
            put(&mut code, JUMP_EQ, left as u8, otherwise, *nr as u32);
        }
        put(&mut code, LOAD, 0, 0, word_of(CALLER_HIGH));
        put(&mut code, JUMP_EQ, 0, 3, (exempt >> 32) as u32);
        put(&mut code, LOAD, 0, 0, word_of(CALLER_LOW));
        put(&mut code, AND, 0, 0, !(PAGE as u32 - 1));
        put(&mut code, JUMP_EQ, len, 0, exempt as u32);
        code.extend(tests);
    }
    program.splice(PROLOGUE..PROLOGUE, code);
}

/// Continues with the next instruction on a match, and skips it otherwise.
fn range_tests(arg: &AddressArg, ranges: &[Range<u64>]) -> Vec<u8> {
    let mut code = Vec::new();
    match arg.has_len {
        true => load_pages(&mut code, arg.index + 1),
        false => statement(&mut code, BPF_LD | BPF_IMM, 0),
    }
    statement(&mut code, BPF_ST, EXTENT);
    load_pages(&mut code, arg.index);
    statement(&mut code, BPF_ALU | BPF_NEG, 0);
    statement(&mut code, BPF_ST, START);
    for (left, range) in ranges.iter().enumerate().rev() {
        let pages = (range.end - range.start) / PAGE;
        if pages > i32::MAX as u64 {
            return Vec::new();
        }
        // They overlap if `last page of the range - start < pages + extent`.
        statement(&mut code, BPF_LD | BPF_MEM, EXTENT);
        statement(&mut code, BPF_ALU | BPF_ADD, pages as u32);
        statement(&mut code, BPF_MISC | BPF_TAX, 0);
        statement(&mut code, BPF_LD | BPF_MEM, START);
        statement(&mut code, BPF_ALU | BPF_ADD, (range.end / PAGE - 1) as u32);
        let jump = (BPF_JMP | BPF_JGE | BPF_X) as u16;
        put(&mut code, jump, u8::from(left == 0), 6 * left as u8, 0);
    }
    code
}

/// Loads an argument divided by the page size.
fn load_pages(code: &mut Vec<u8>, index: usize) {
    put(code, LOAD, 0, 0, word_of(index));
    statement(code, BPF_ALU | BPF_RSH, PAGE.ilog2());
    statement(code, BPF_MISC | BPF_TAX, 0);
    put(code, LOAD, 0, 0, word_of(HIGH + index));
    statement(code, BPF_ALU | BPF_LSH, 32 - PAGE.ilog2());
    statement(code, BPF_ALU | BPF_ADD | BPF_X, 0);
}

fn statement(code: &mut Vec<u8>, op: u32, k: u32) {
    put(code, op as u16, 0, 0, k);
}

/// Closes the smallest gaps until few enough ranges are left.
fn coalesced(ranges: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut gaps = Vec::from_iter(ranges.windows(2).map(|two| two[1].start - two[0].end));
    gaps.sort_unstable_by(|a, b| b.cmp(a));
    let widest_closed = gaps.get(MAX_RANGES - 1).copied().unwrap_or(0);
    let mut merged = ranges.to_vec();
    merged.dedup_by(|next, last| {
        let is_closed = next.start - last.end <= widest_closed;
        if is_closed {
            last.end = next.end;
        }
        is_closed
    });
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalescing_keeps_the_widest_gaps() {
        let ranges = Vec::from_iter((0..100u64).map(|n| n * n..n * n + 1));
        let merged = coalesced(&ranges);
        assert_eq!(merged[0], 0..68 * 68 + 1);
        assert_eq!(merged[1..], ranges[69..]);
        assert_eq!(coalesced(&ranges[..3]), [0..2, 4..5]);
    }
}
