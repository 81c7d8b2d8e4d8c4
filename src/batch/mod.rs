//! Batch jobs: programs that run natively on another machine.
//!
//! The [`caller`] stands in for the job where the user started it. The [`relay`] is the job's parent
//! on the target. They exchange standard I/O, signals and the exit status over a [`Link`], which is
//! any pair of fds. Only [`cluster`] knows about mosd.

mod account;
pub mod caller;
pub mod cluster;
mod protocol;
pub mod relay;

pub use protocol::{InputMode, Link, Outcome, Request};
pub(crate) use protocol::{TERMINATING, ToRelay};
