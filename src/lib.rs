//! mos migrates running processes between the nodes of a cluster.
//!
//! This library is not the intended interface, although its published items keep working. Use the
//! commands, their machine-readable output and the program interface.
//!
//! - `sys`: the kernel; every `unsafe`, every raw call and layout.
//! - `wire`: what travels between processes and nodes: frames, codec, authentication, messages.
//! - `event`: the one mio loop: framed connections, deadlines, signals.
//! - `config`: the files of `/etc/mosix`, read and written.
//! - `image`: a stopped process as data: capture and restore.
//! - `syscall`: what a call means: one table, one row a call; how its arguments travel.
//! - `mail`: messages between processes: mailboxes, filters, room, shortcuts of pipes (pure).
//! - `cache`: transfers mapped files to a node's cache, from the nearest place that has them.
//! - `migrate`: moving one process: the phases and who owns the process in each.
//! - `home`: mosrun, warden, mover: the home half of every process.
//! - `guest`: the host of a process that came from elsewhere.
//! - `batch`: programs that run natively on another node, with relayed I/O and signals.
//! - `ssh`: runs this binary on another machine through ssh.
//! - `link`: relayed, encrypted and resumable links between nodes.
//! - `mrc`: programs that run outside the cluster, with directories exported over ssh.
//! - `gossip`: what nodes know of each other (pure).
//! - `balance`: placement and migration policy (pure).
//! - `queue`: the policy of the cluster-wide queue (pure).
//! - `simulate`: the pure rooms under a virtual clock.
//! - `node`: mosd.
//! - `allocations`: the manager of nodes that join and leave, and of their Slurm jobs.
//! - `applets`: the commands, behind [`main`].

/// Keeps the public path of each module that has moved to a directory below the calling one.
macro_rules! moved_modules {
    ($($old:ident => $($new:ident)::+,)*) => {$(
        pub mod $old {
            #[allow(unused_imports, reason = "some hold only methods")]
            pub use super::$($new)::+::*;
        }
    )*};
}

mod allocations;
#[path = "../applets/mod.rs"]
mod applets;
pub mod balance;
pub mod batch;
mod cache;
pub mod config;
pub mod event;
pub mod gossip;
pub mod guest;
pub mod home;
pub mod image;
mod link;
pub mod mail;
pub mod migrate;
pub mod mrc;
pub mod node;
pub mod queue;
pub mod simulate;
pub mod ssh;
pub mod sys;
pub mod syscall;
pub mod wire;

pub use applets::main;
