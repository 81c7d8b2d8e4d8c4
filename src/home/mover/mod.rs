//! One move that touches home, in a process of its own: it may be killed at any moment without loss to the program. Where memory is still to
//! follow one that runs elsewhere already (late memory), another one sends the rest.

mod arrival;
pub mod back;
pub(super) mod capture;
pub mod closed;
pub mod errands;
mod error;
mod fits;
pub(super) mod follow;
pub(super) mod freeze;
mod holds;
mod image_file;
pub mod interrupted;
pub(super) mod job;
mod joins;
mod looks;
mod mail;
mod marks;
pub mod out;
pub mod park;
mod places;
pub(super) mod process;
pub mod reconcile;
pub mod resume;
pub mod seize;
pub(super) mod shared;
pub(super) mod sketch;
mod space;
pub mod start;
pub(super) mod stop;
pub mod stubs;
pub(super) mod thaw;

pub use self::job::{Freeze, FromMover, Job, Leases, Other, OutJob, Saving, View, register};
#[doc(hidden)]
pub use crate::home::checkpoint::restore as restart;
pub use crate::home::mover_main::run;

// Paths of earlier releases.
#[doc(hidden)]
pub use self::Freeze as Order;
#[doc(hidden)]
pub mod rest {
    pub use super::interrupted::transfers_back::{
        apart, attend, check, close, comes, goes_on, keep, leave, read,
    };
    pub use super::stubs::all as stubs;
}
