//! The cluster's policies under a virtual clock: the code that mosd runs, with a network and processes that are made up. Whoever
//! gives the same seed gets the same numbers.

pub mod balance;
mod cluster;
pub mod gossip;
pub(crate) mod home;
mod ideal;
pub mod picture;
pub mod queue;
pub mod random;
pub mod swf;
pub mod theory;
pub mod workload;
