//! Finds space for stubs in a process, and makes the process map them.

pub(crate) mod errands;
pub(crate) mod stubs;
