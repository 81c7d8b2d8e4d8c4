//! What an image holds. Each kind of kernel state is in one file, with its capture and restore.

pub(crate) mod alarms;
pub(crate) mod areas;
pub(crate) mod attributes;
pub(crate) mod calls;
pub(crate) mod clocks;
pub(crate) mod cpu_state;
pub(crate) mod digest;
pub(crate) mod error;
pub(crate) mod gadget;
pub(crate) mod home_attributes;
pub(super) mod meta;
pub(crate) mod pages;
pub(crate) mod pending_signals;
pub(super) mod program;
pub(crate) mod ranges;
mod resolver;
pub(crate) mod rollback;
mod saved_registers;
pub(crate) mod shared_anonymous;
pub(crate) mod signal_frames;
pub(crate) mod vdso;
pub(crate) mod vma_flags;
