//! Takes a checkpoint. After any failure the job keeps running, and earlier checkpoints are intact.

use std::os::unix::net::UnixStream;

use crate::home::checkpoint::save::{self, Attempt};
use crate::home::checkpoint::save_tree;
use crate::home::mover::job::outcome;
use crate::home::mover::{Other, OutJob, Saving, register};
use crate::wire::client::Client;
use crate::wire::control::Outcome;

/// Saves one process, or its tree if it turns out to have children, pipes or sockets.
pub fn of_process(
    job: &OutJob,
    saving: &Saving,
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    let mut attempt = || {
        let welcome = register(client)?;
        match save::try_save(job, saving, warden, &welcome)? {
            Attempt::Saved => Ok(()),
            Attempt::NeedsTree => save_tree::try_save(job, saving, &[], warden, &welcome),
        }
    };
    outcome(job.pid, attempt(), "saved")
}

/// Saves a process with its descendants and `others`.
pub fn of_tree(
    job: &OutJob,
    saving: &Saving,
    others: &[Other],
    warden: &mut UnixStream,
    client: &mut Client,
) -> Outcome {
    let mut attempt = || save_tree::try_save(job, saving, others, warden, &register(client)?);
    outcome(job.pid, attempt(), "saved")
}
