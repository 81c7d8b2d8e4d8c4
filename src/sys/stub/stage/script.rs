//! Runs a script. `stub::script` describes the format.

use core::{ptr, slice};

use super::digest::{CHUNK, Key};
use super::machine::syscall;
use super::request::script::{
    CONFIRMS, COUNTED, ENTRY_LEN, NONE, OPENS_FD, PROBES_MAPPING, RECORD_LEN, USES_FD,
};

const SYS_MUNMAP: u64 = 11;
const ESTALE: i64 = 116;

#[repr(C)]
struct Call {
    /// Negative in a [`Test`].
    nr: i16,
    /// The offset in this struct of the argument that points to the output.
    output_slot: u8,
    flags: u8,
    size: u32,
    cached_len: u32,
    /// How much of the buffer to clear first.
    clear: u32,
    digest: u64,
    args: [u64; 5],
}

#[repr(C)]
struct Test {
    _kind: u32,
    /// In bytes.
    skip: u32,
    offset: u64,
    _unused: u64,
    mask: u64,
    low: u64,
    span: u64,
}

#[repr(C, packed)]
struct Record {
    entry: u32,
    len: u32,
    value: i64,
}

const _: () = assert!(size_of::<Call>() == ENTRY_LEN && size_of::<Record>() == RECORD_LEN);

/// Appends the reply at `end`, and returns its new end.
///
/// # Safety
///
/// The script must be well formed, and the reply's buffer have its slack beyond `limit`.
pub unsafe fn run(mut entry: u64, key: u64, mut end: u64, limit: u64) -> u64 {
    let (mut record, mut opened) = (end, u64::MAX);
    // SAFETY: see above.
    unsafe {
        while entry < key {
            let call = entry as *mut Call;
            if (*call).nr < 0 {
                let test = &*(entry as *const Test);
                let word = ptr::read_unaligned((record + test.offset) as *const u64);
                if (word & test.mask).wrapping_sub(test.low) > test.span {
                    entry += u64::from(test.skip);
                }
            } else if end + u64::from((*call).size) > limit {
                break;
            } else {
                record = end;
                end = execute(call, record, &mut opened, key as *const Key);
            }
            entry += ENTRY_LEN as u64;
        }
    }
    end
}

/// Stores the record and output of one syscall, and returns their end.
unsafe fn execute(call: *mut Call, record: u64, opened: &mut u64, key: *const Key) -> u64 {
    let output = record + RECORD_LEN as u64;
    // SAFETY: as for `run`. A script has a key if an entry has a cached length.
    unsafe {
        *call.byte_add((*call).output_slot.into()).cast() = output;
        let (entry, call) = (call as u32, &*call);
        ptr::write_bytes(output as *mut u8, 0, call.clear as usize);
        let [first, b, c, d, e] = call.args;
        let first = if call.flags & USES_FD != 0 {
            *opened
        } else {
            first
        };
        let is_probe = call.flags & PROBES_MAPPING != 0;
        let fifth = if is_probe { *opened } else { e };
        let mut value = syscall(call.nr as u64, [first, b, c, d, fifth, 0]);
        if is_probe && value >= 0 {
            value = syscall(SYS_MUNMAP, [value as u64, b, 0, 0, 0, 0]);
        }
        if call.flags & OPENS_FD != 0 {
            *opened = u64::from(value as u32);
        }
        let len = match value {
            ..0 => 0,
            _ if call.flags & COUNTED != 0 => value as u32,
            _ => call.size,
        };
        let end = output + u64::from(len);
        ptr::write_bytes(end as *mut u8, 0, CHUNK);
        let chunks = slice::from_raw_parts(output as *const _, (len as usize).div_ceil(CHUNK));
        let is_cached = len == call.cached_len
            && chunks.iter().fold(0, |sum, it| (*key).add(sum, it)) == call.digest;
        let (len, end) = if is_cached {
            (NONE, output)
        } else if call.flags & CONFIRMS != 0 && len > 0 {
            value = -ESTALE;
            ptr::write_bytes(output as *mut u8, 0, CHUNK);
            (0, output)
        } else {
            (len, end)
        };
        *(record as *mut Record) = Record { entry, len, value };
        end
    }
}
