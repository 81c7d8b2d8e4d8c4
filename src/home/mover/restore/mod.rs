//! Makes a deputy a running process again. Start with [`arrival`].

pub(super) mod arrival;
pub(super) mod flags;
pub(super) mod merge;
pub(crate) mod reconcile;
pub(crate) mod resume;
pub(super) mod space;
mod staged;
