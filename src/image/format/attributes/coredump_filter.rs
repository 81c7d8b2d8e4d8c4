//! `/proc/PID/coredump_filter`. It stays at home during migration, so only checkpoints hold it.

use std::{fs, io};

use super::words::{COREDUMP_FILTER, Words};
use crate::image::format::error::ImageError;
use crate::sys::procfs;

/// Adds the filter of `pid` to `words`.
pub(crate) fn save(pid: i32, words: &mut Words) -> io::Result<()> {
    words.extend(read(pid)?.map(|filter| (COREDUMP_FILTER, filter)));
    Ok(())
}

/// Gives `pid` the filter in `words`. Older checkpoints have none.
pub(crate) fn restore(pid: i32, words: &Words) -> io::Result<()> {
    if let Some((_, saved)) = words.iter().find(|(id, _)| *id == COREDUMP_FILTER)
        && read(pid)?.is_some_and(|current| current != *saved)
    {
        fs::write(path(pid), format!("{saved:#x}")).map_err(ImageError::CoredumpFilter)?;
    }
    Ok(())
}

/// Returns `None` if the kernel was built without core dumps.
fn read(pid: i32) -> io::Result<Option<u64>> {
    match fs::read_to_string(path(pid)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => u64::from_str_radix(text?.trim(), 16)
            .map(Some)
            .map_err(io::Error::other),
    }
}

fn path(pid: i32) -> String {
    format!("/proc/{}/coredump_filter", procfs::living(pid))
}
