//! A mover performs one operation on a process at its home, and may be killed at any moment without
//! harm to it.
//!
//! Each operation is a file with a list of phases; read `depart` first. The directories hold the
//! parts that they share with each other and with checkpoints.

pub(crate) mod depart;
pub(super) mod freeze;
pub(crate) mod freeze_guest;
pub(super) mod frozen;
pub(super) mod post_copy;
pub(crate) mod recovery;
pub(crate) mod return_home;
pub mod start;
pub(super) mod thaw;

pub(crate) mod capture;
pub(crate) mod inject;
pub mod interrupted;
pub(crate) mod restore;
pub(crate) mod store;

mod error;
pub(super) mod job;
pub(crate) mod roles;
mod send_saved;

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

moved_modules! {
    back => return_home,
    closed => capture::unprotect,
    errands => inject::errands,
    out => depart,
    park => store::park,
    reconcile => restore::reconcile,
    resume => restore::resume,
    seize => capture::seize,
    stubs => inject::stubs,
}
