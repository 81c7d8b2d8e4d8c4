//! The allow-lists for memory mappings.

use std::io;

use super::refusal;
use crate::image::Area;
use crate::image::format::areas;
use crate::image::format::vma_flags::{Fate, ROWS};
use crate::sys::smaps;

/// Fails if `pid` maps a kernel object, which a copy of its pages cannot replace.
pub(super) fn check(pid: i32) -> io::Result<()> {
    for file in areas::files(&areas::areas(pid).unwrap_or_default()) {
        let what = match file.path.as_str() {
            "/[aio] (deleted)" => "an asynchronous I/O context (io_setup)",
            "/secretmem (deleted)" => "secret memory",
            path if path.starts_with('/') => continue,
            object => object,
        };
        return Err(refusal(format!("process {pid} maps {what}")));
    }
    Ok(())
}

/// Describes the mapping flags that a process image does not carry.
pub(super) fn omitted(pid: i32) -> io::Result<Vec<String>> {
    let (mut special, mut mappings) = (areas::areas(pid)?, smaps::noted(pid)?);
    special.retain(|area| !area.is_program());
    if special != Vec::from_iter(areas::areas(pid)?.into_iter().filter(|it| !it.is_program())) {
        // It has just executed another program.
        return Ok(Vec::new());
    }
    mappings.retain(|it| !special.iter().any(|area: &Area| area.start == it.start));
    let flags = mappings
        .iter()
        .flat_map(|it| it.flags())
        .filter(|flag| !is_restored(flag));
    let mut found = Vec::from_iter(flags.map(|flag| format!("the mapping flag {flag:?}")));
    mappings.retain(|mapping| mapping.has("gd"));
    // mprotect(2) can split the stack into adjacent mappings.
    if mappings.windows(2).any(|pair| pair[0].end < pair[1].start) {
        found.push("the MAP_GROWSDOWN flag on a mapping".into());
    }
    Ok(found)
}

fn is_restored(flag: &str) -> bool {
    // These are set on executables before Linux 5.15, on DAX files, and by mos's own userfaultfds.
    ["dw", "mm", "um", "uw"].contains(&flag)
        || ROWS
            .iter()
            .any(|row| row.flag == flag && !matches!(row.fate, Fate::Stays(_)))
}
