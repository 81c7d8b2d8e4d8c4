//! Pages that a host fetches from the memory of a deputy.

use std::io;

use super::Deputy;
use crate::image::format::ranges::{Range, total};
use crate::image::transfer::deputy_pages::Origin;
use crate::sys::abi;
use crate::wire::channel::{INLINE_IN, NO_CALL, OUT_BY_RESULT, Request};

/// A deputy that serves no call, and its process.
pub struct Pages<'a> {
    pub deputy: &'a mut Deputy,
    pub pid: i32,
}

impl Origin for Pages<'_> {
    /// One range it sends from where that is. Several it gathers in its staging area, which must take them.
    fn ask_for(&mut self, ranges: &[Range]) -> io::Result<()> {
        let len = total(ranges);
        if let [(start, _)] = ranges {
            let request = Request {
                flags: NO_CALL,
                out_ptr: *start,
                out_fixed: len,
                ..Request::default()
            };
            return self.deputy.send(&request, &[]);
        }
        let (place, many) = (self.deputy.base + INLINE_IN, ranges.len() as u64);
        let to = place + 16 * (1 + many);
        let pieces = ranges.iter().flat_map(|(start, end)| [*start, end - start]);
        let input = [to, len].into_iter().chain(pieces);
        let input: Vec<u8> = input.flat_map(u64::to_le_bytes).collect();
        let request = Request {
            flags: OUT_BY_RESULT,
            nr: abi::SYS_PROCESS_VM_READV,
            args: [self.pid as u64, place, 1, place + 16, many, 0],
            in_len: input.len() as u64,
            out_ptr: to,
            out_max: len,
            ..Request::default()
        };
        self.deputy.send(&request, &input)
    }

    fn contents(&mut self, ranges: &[Range]) -> io::Result<Vec<u8>> {
        let (_, all) = self.deputy.answer()?;
        if all.len() as u64 == total(ranges) {
            return Ok(all);
        }
        // Not every process may make that call.
        let read = |(start, end): &Range| self.deputy.read_memory(*start, end - start);
        let parts: io::Result<Vec<Vec<u8>>> = ranges.iter().map(read).collect();
        Ok(parts?.concat())
    }
}
