//! One move that touches home, in a process of its own: it may be killed at any moment without loss to the program. Where memory is still to
//! follow one that runs elsewhere already (late memory), another one sends the rest.

pub mod back;
pub(super) mod capture;
pub mod closed;
pub mod errands;
mod fits;
mod follow;
mod freeze;
mod holds;
pub mod interrupted;
pub(super) mod job;
mod joins;
mod looks;
mod mail;
mod marks;
pub mod out;
pub mod park;
mod places;
pub mod reconcile;
pub mod resume;
pub mod seize;
pub(super) mod sketch;
mod space;
pub mod start;
pub(super) mod stop;
pub mod stubs;
mod thaw;
mod young;

use std::net::TcpStream;
use std::os::unix::net::UnixStream;

pub use self::job::{Freeze, FromMover, Job, Leases, Other, OutJob, Saving, View, register};
#[doc(hidden)]
pub use crate::home::checkpoint::restore as restart;
use crate::home::checkpoint::{restore, take};
use crate::wire::client::Client;
use crate::wire::control::Outcome;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

/// The entry of `mos-mover`: does the job and tells the warden what became of it.
pub fn run(
    job: Job,
    mut warden: UnixStream,
    connection: Option<TcpStream>,
    mut client: Client,
) -> i32 {
    let mut rest = None;
    let outcome = match job {
        Job::Out(job) => {
            let (outcome, late) = out::out(&job, &mut warden, &mut client);
            rest = late.map(|late| (late, job.pid));
            outcome
        }
        Job::Back { pid, .. } => match connection {
            Some(conn) => back::back(pid, conn, &mut warden, &mut client),
            None => Outcome::Stayed(Refusal::lasting("no connection to the other node")),
        },
        Job::Follow { pid } => {
            if let Some(conn) = connection {
                follow::follow(pid, conn);
            }
            return 0;
        }
        Job::Freeze(job, order) => freeze::freeze(&job, order, &mut warden, &mut client),
        Job::Thaw { pid } => thaw::thaw(pid),
        Job::Save(job, saving) => take::of_process(&job, &saving, &mut warden, &mut client),
        Job::SaveTree(job, saving, others) => {
            take::of_tree(&job, &saving, &others, &mut warden, &mut client)
        }
        Job::Restart { pid, file, answer } => {
            restore::restart(pid, (file, answer), &mut warden, &mut client)
        }
    };
    log::debug!("mover: {outcome:?}");
    let told = write_frame(&mut warden, &FromMover::Result(outcome));
    if let Some((rest, pid)) = rest {
        rest.send(pid);
    }
    i32::from(told.is_err())
}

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
