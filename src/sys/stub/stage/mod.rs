//! The stub's second stage, which serves the requests that are more than one syscall.
//!
//! `build.rs` compiles this directory separately, from `standalone.rs`. That code runs in the deputy
//! and may be read-only, so it can have no allocation or writable static. The link fails if it does.
//! A panic kills the process. The library compiles the formats too, and its unit tests everything.

#[cfg(test)]
pub(super) mod compile;
pub(crate) mod digest;
pub(crate) mod file_format;
#[cfg(any(stage, test))]
pub(super) mod files;
pub(crate) mod journal;
pub(crate) mod list;
pub(crate) mod lz77;
#[cfg(any(stage, test))]
mod machine;
#[cfg(any(stage, test))]
mod queue;
#[cfg(any(stage, test))]
mod recovery;
#[cfg(not(stage))]
pub(super) mod relocate;
pub(crate) mod request;
#[cfg(any(stage, test))]
mod script;
#[cfg(any(stage, test))]
mod semaphore;
#[cfg(any(stage, test))]
mod serve;
#[cfg(test)]
mod tests;

#[cfg(stage)]
pub(crate) use {machine::*, recovery::Base, serve::*};
