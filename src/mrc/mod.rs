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
mod watchdog;

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::sys::unix::SignalFd;
pub use exports::{Access, Export, Exports};

/// A file's device and inode number.
type Identity = (u64, u64);

fn identity(file: &File) -> io::Result<Identity> {
    file.metadata().map(|it| (it.dev(), it.ino()))
}

fn identity_at(path: &Path) -> Option<Identity> {
    path.metadata().ok().map(|it| (it.dev(), it.ino()))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts a detached thread with all signals blocked. Not generic, to keep the binary small.
fn background(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let mask = SignalFd::new(&Vec::from_iter(1..=64))?.before();
    let thread = std::thread::Builder::new().spawn(work);
    mask.apply().and(thread).map(drop)
}
