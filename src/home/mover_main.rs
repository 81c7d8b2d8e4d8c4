//! Dispatches the job of a mover process to `mover`, or to `checkpoint`, which builds on it.

use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use crate::home::checkpoint::{restore, take};
use crate::home::mover::store::park;
use crate::home::mover::{FromMover, Job, depart, freeze, post_copy, return_home, thaw};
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
        Job::Out(job) if park::guest_mb(job.pid).is_some() => {
            thaw::on_node(&job, &mut warden, &mut client)
        }
        Job::Out(job) => {
            let (outcome, late) = depart::out(&job, &mut warden, &mut client);
            rest = late.map(|late| (late, job.pid));
            outcome
        }
        Job::Back { pid, .. } => match connection {
            Some(conn) => return_home::back(pid, conn, &mut warden, &mut client),
            None => Outcome::Stayed(Refusal::lasting("no connection to the other node")),
        },
        Job::Follow { pid } => {
            if let Some(conn) = connection {
                post_copy::follow(pid, conn);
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
