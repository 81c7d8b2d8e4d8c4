//! A program that is to go on elsewhere has its libraries mapped at home first. Its loader does little but open and map files: away from home it would wait
//! for each, and home would have to map them all the same. It is stopped before it binds them, which takes long and needs nothing of home.

use std::io;

use crate::image::{Area, areas};
use crate::migrate::tracee;
use crate::sys::mem;

/// Names that the loader of the GNU C library defines from version 2.34 on; and how far behind the beginning of its file they are at most.
const NAMES: [&[u8]; 2] = [b"\0_rtld_global\0", b"\0GLIBC_2.34\0"];
const HEAD: u64 = 8 << 10;

/// Whether a program that is stopped before its first instruction will make the call [`HAS_MAPPED`](crate::home::filter::HAS_MAPPED).
///
/// # Errors
///
/// When it has ended.
pub fn has_loader(pid: i32) -> io::Result<bool> {
    let Some(head) = head_of_file(&areas::areas(pid)?, tracee::regs(pid)?.rip) else {
        return Ok(false);
    };
    let Ok(head) = mem::read_vec(pid, head.0, head.1.min(HEAD) as usize) else {
        return Ok(false);
    };
    let is_there = |name: &&[u8]| {
        let mut parts = head.windows(name.len());
        parts.any(|part| part[1] == name[1] && part == *name)
    };
    Ok(NAMES.iter().all(is_there))
}

/// Where the file begins that is mapped at an address, and how long that area is.
fn head_of_file(areas: &[Area], at: u64) -> Option<(u64, u64)> {
    let code = areas
        .iter()
        .find(|area| (area.start..area.end).contains(&at))?;
    let file = code.file.as_ref()?;
    let begins = |area: &&Area| {
        let mapped = area.file.as_ref();
        mapped.is_some_and(|mapped| mapped.is_of(file) && mapped.offset == 0)
    };
    areas
        .iter()
        .find(begins)
        .map(|area| (area.start, area.len()))
}
