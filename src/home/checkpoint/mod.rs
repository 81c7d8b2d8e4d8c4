//! Checkpoints and restarts.
//!
//! - `saved`: the file formats, and the resources that they store.
//! - `take`, `save`, `save_tree`: a mover writes a checkpoint.
//! - `restart`: mosrun recreates the processes and their open files.
//! - `restore`: a mover loads the saved programs into those processes.

mod alike;
mod input;
mod members;
mod overflow;
pub mod restart;
pub mod restore;
mod save;
mod save_tree;
pub mod saved;
mod sharing;
pub(super) mod take;
