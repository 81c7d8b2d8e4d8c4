//! Checkpoint warnings for which no command is waiting.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use crate::sys::{socket, tracked};

/// Prints `message` on the standard error of `pid`. A full pipe is skipped, because its reader may
/// be waiting for the caller.
pub fn warn(pid: i32, message: &str) {
    log::info!("{message}");
    if let Ok(stderr) = tracked::copy_of_descriptor(pid, 2)
        && socket::wait_writable(&stderr, Duration::ZERO).unwrap_or(false)
    {
        let _ = File::from(stderr).write_all(format!("mosrun: warning: {message}\n").as_bytes());
    }
}

/// The warning for a checkpoint that omits the children of `pid`.
pub fn omitted_children(pid: i32) -> String {
    format!(
        "the checkpoint of process {pid} omits its child processes, so a restarted script \
         may treat an unfinished command as successful"
    )
}
