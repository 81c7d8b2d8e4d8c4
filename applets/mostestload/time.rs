//! The CPU time of this process.

use std::io;
use std::time::Duration;

use crate::sys::tracked::clock_ns;

/// The kernel's number of the clock.
const PROCESS_CPU: i32 = 2;

/// What it has used.
pub fn used() -> io::Result<Duration> {
    clock_ns(PROCESS_CPU).map(Duration::from_nanos)
}
