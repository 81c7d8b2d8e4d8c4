//! The file of a frozen process.

pub(super) mod directories;
pub(super) mod guest_file;
pub(super) mod image_file;
pub(crate) mod park;
pub(super) mod size;
