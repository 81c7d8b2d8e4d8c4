//! Batch jobs (`-E`, `-M`, `-i`, `mosbatch`) and node lists (`-j`).

mod command_line;
pub mod help;
mod node_list;
mod options;
mod start;

pub use options::BatchOptions;
pub use start::{Failure, Start, connect, exclude, not_started};
