//! Stops a process at home and reads its state. Start with [`process`].

pub(super) mod mail;
mod many_fds;
pub(super) mod obstacles;
pub(crate) mod paused;
pub(super) mod proc_reads;
pub(crate) mod process;
pub(crate) mod seize;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod stop;
pub(crate) mod tracking;
pub(crate) mod unprotect;
