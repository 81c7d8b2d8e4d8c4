//! The manager of a cluster that machines join. See `docs/internals/allocations.md`.
//!
//! The `listener` accepts the `channel` of each node that has the join `file`. The `manager` tracks
//! the `members` and the `jobs` of `sbatch`, and carries out what the `policy` decides. Processes
//! without a node are frozen (`waiting`). With `mos up --via`, the file, the listener and Slurm are
//! on another machine (`relay`).

pub(crate) mod channel;
pub(crate) mod file;
pub(crate) mod jobs;
pub(crate) mod listener;
pub(crate) mod manager;
pub(crate) mod members;
pub(crate) mod messages;
mod mosd;
pub(crate) mod policy;
pub(crate) mod relay;
pub(crate) mod sbatch;
mod waiting;
