//! The manager of a cluster that machines join. See `docs/internals/allocations.md`.
//!
//! The `listener` accepts the `channel` of each node that has the join `file` and runs the `program`.
//! The `manager` tracks the `members`, and has `slurm` carry out what the `policy` decides. Processes
//! without a node are frozen (`waiting`). With `mos up --via`, the files, the listener and Slurm are
//! on another machine (`relay`).

pub(crate) mod channel;
pub(crate) mod file;
pub(crate) mod listener;
pub(crate) mod manager;
pub(crate) mod members;
pub(crate) mod messages;
mod mosd;
pub(crate) mod policy;
pub(crate) mod program;
pub(crate) mod relay;
pub(crate) mod slurm;
#[cfg(test)]
mod tests;
mod waiting;
