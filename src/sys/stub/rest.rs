//! The rest of a transfer that comes home when a part of it has been made: code of the stub makes it there, adds the part, and goes on in the
//! program. No tracer is needed for that.
//!
//! The kernel makes a call again that a handler with `SA_RESTART` has interrupted, or returns to behind it. A transfer of which a part
//! has been made ends with that part in both cases. So a tracer, while there is one, has the call return to [`made`], in front of which
//! stands a jump to what says so, and not another `syscall`.

use std::mem::offset_of;

use super::code;
use super::data::Page;
pub use super::data::Rest;
use super::layout::DATA;
use crate::sys::mem::{word32, word64};
use crate::sys::regs::Regs;

/// The rest of a transfer is made.
pub const TRANSFER: u32 = 1;

/// Bytes of a [`Rest`] as it stands in a stub.
pub const REST_LEN: usize = size_of::<Rest>();
/// Offset of what is kept in the stub's range.
pub const REST: u64 = DATA + offset_of!(Page, rest) as u64;
/// The offset of the word that makes a rollback ask for a tracer.
pub(crate) const RESTART_CODE: u64 = REST + offset_of!(Rest, unused) as u64;

/// Offset of the first instruction, the call.
pub fn begin() -> u64 {
    code::rest().begin
}

/// Offset of the instruction to which the call returns while a tracer sees to it.
pub fn made() -> u64 {
    code::rest().made
}

/// Whether an instruction at this offset is one of those.
pub fn holds(offset: u64) -> bool {
    let code = code::rest();
    (code.begin..code.end).contains(&offset)
}

impl Rest {
    /// As it stands at [`REST`].
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.open, self.tid as u32, self.pid as u32, self.unused];
        let words = [self.part, self.rsi, self.rdx, self.next, self.rsp];
        let more = [self.rdi, self.r10, self.r8, self.nr, self.until];
        let numbers = numbers.into_iter().flat_map(u32::to_le_bytes);
        let words = words.into_iter().chain(more).flat_map(u64::to_le_bytes);
        numbers.chain(words).collect()
    }

    pub fn decode(bytes: &[u8; REST_LEN]) -> Rest {
        let number = |at: usize| word32(bytes, at);
        let word = |at: usize| word64(bytes, at);
        Rest {
            open: number(0),
            tid: number(4) as i32,
            pid: number(8) as i32,
            unused: number(12),
            part: word(16),
            rsi: word(24),
            rdx: word(32),
            next: word(40),
            rsp: word(48),
            rdi: word(56),
            r10: word(64),
            r8: word(72),
            nr: word(80),
            until: word(88),
        }
    }

    /// What a thread that was stopped at `offset` of its stub, with `regs`, would have been stopped with in its program: in the call, of
    /// which so much has been made, or behind it.
    pub fn in_program(&self, offset: u64, regs: &Regs) -> Regs {
        let code = code::rest();
        let more = match offset {
            at if at == code.begin || (code.cut..code.made).contains(&at) => 0,
            at if at >= code.whole => regs.rax.wrapping_sub(self.part),
            _ => (regs.rax as i64).max(0) as u64,
        };
        Regs {
            rax: self.part.wrapping_add(more),
            rsi: self.rsi,
            rdx: self.rdx,
            r10: self.r10,
            r8: self.r8,
            rcx: self.next,
            rip: self.next,
            // Not begun: it is as one that was interrupted before it moved anything.
            orig_rax: match offset == code.begin {
                true => regs.rax,
                false => regs.orig_rax,
            },
            ..*regs
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::stub::layout::INLINE_IN;

    #[test]
    fn what_stands_in_a_stub_is_read_as_it_was() {
        let rest = Rest {
            open: 1,
            tid: 7,
            pid: -8,
            unused: 0,
            part: 1 << 40,
            rsi: 3,
            rdx: 4,
            next: 5,
            rsp: u64::MAX,
            rdi: 6,
            r10: 7,
            r8: 8,
            nr: 9,
            until: 10,
        };
        let bytes: [u8; REST_LEN] = rest.encode().try_into().unwrap();
        assert_eq!(Rest::decode(&bytes), rest);
        const { assert!(REST + REST_LEN as u64 <= INLINE_IN) };
    }

    #[test]
    fn a_call_is_not_made_again_where_it_returns_to_in_the_end() {
        let code = super::super::code();
        let at = |offset: u64| &code[offset as usize..];
        assert_eq!(at(begin())[..2], [0x0f, 0x05]);
        // A short jump, back to where nothing was moved.
        let [jump, distance] = [0, 1].map(|byte| at(made() - 2)[byte]);
        assert_eq!(jump, 0xeb);
        let to = made().wrapping_add_signed(i64::from(distance as i8));
        assert_eq!(to, code::rest().cut);
        assert!(holds(begin()) && holds(made()) && !holds(code::rest().end));
    }

    #[test]
    fn wherever_a_thread_is_stopped_what_was_moved_is_known() {
        let rest = Rest {
            part: 100,
            rsi: 1,
            rdx: 2,
            r10: 4,
            r8: 5,
            next: 3,
            ..Rest::default()
        };
        let of = |offset: u64, rax: i64| {
            let regs = Regs {
                rax: rax as u64,
                orig_rax: 46,
                ..Regs::default()
            };
            let there = rest.in_program(offset, &regs);
            assert_eq!((there.rsi, there.rdx, there.rip), (1, 2, 3));
            assert_eq!((there.r10, there.r8), (4, 5));
            (there.rax, there.orig_rax)
        };
        let code = code::rest();
        assert_eq!(of(code.begin, 20), (100, 20));
        assert_eq!(of(code.begin + 2, 30), (130, 46));
        assert_eq!(of(code.made, 30), (130, 46));
        assert_eq!(of(code.made, -512), (100, 46));
        assert_eq!(of(code.cut, -4), (100, 46));
        assert_eq!(of(code.made - 2, 46), (100, 46));
        assert_eq!(of(code.whole, 130), (130, 46));
    }
}
