//! The policy of the cluster-wide queue. It performs no I/O: mosd and `mos simulate` supply the
//! time, the state of the nodes and the messages. See `docs/internals/queue.md`.

mod capacity;
mod control;
mod jobs;
pub(crate) mod location;
mod manager;
mod plan;
mod scheduler;
#[cfg(test)]
mod tests;

pub use capacity::{Access, BatchUsers, Node};
pub use control::check_priority;
pub use manager::Manager;
pub use scheduler::Scheduler;
