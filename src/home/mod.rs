//! The home half of every process: mosrun puts it under a warden, movers take it away and bring it back.

pub mod bound;
pub mod checkpoint;
pub mod clocks;
pub mod filter;
pub mod habits;
mod handoff;
mod interception;
pub mod interface;
mod interruptible;
pub mod launch;
mod mark;
pub mod mover;
mod mover_main;
pub mod private;
pub mod program;
pub mod shake;
pub(crate) mod software;
pub(crate) mod summary;
pub mod warden;

#[doc(hidden)]
pub use self::checkpoint::{restart, saved};
