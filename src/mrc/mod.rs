//! `mrc`: runs a program on another machine, with directories of this one, over one byte stream.
//!
//! ```text
//!        launcher                               target
//!   batch::caller --+                     +-- batch::relay --> job
//!                   +-- mux == ssh == mux-+                     | syscalls
//!   server ---------+                     +-- client <-- FUSE --+
//! ```
//!
//! The launcher does not trust the target. All access control is in `server`, and all caching is in
//! `client`. Both ends run the same binary, so the protocol has no versions.

mod client;
mod exports;
pub mod launcher;
mod mux;
mod protocol;
pub mod remote;
mod server;
mod transport;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::sys::unix::SignalFd;
pub use exports::{Access, Export, Exports};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a detached thread with all signals blocked. Not generic, to keep the binary small.
fn background(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let mask = SignalFd::new(&Vec::from_iter(1..=64))?.before();
    let thread = std::thread::Builder::new().spawn(work);
    mask.apply().and(thread).map(drop)
}
