//! Resumes a process from its last recovery point (`docs/internals/recovery.md`).
//!
//! The point stays valid until the process runs, so another mover can repeat every step if this one
//! fails or is killed.

mod appends;
mod fence;
mod forks;
mod memory;
mod resume;
mod rewind;
mod signals;
mod state;
mod task_log;

use std::io;
use std::os::unix::net::UnixStream;

use serde::{Deserialize, Serialize};

pub(in crate::home) use self::appends::appended_files;
pub(in crate::home) use self::state::{Protection, abandon, has_point};
use crate::config::Paths;
use crate::home::mover::capture::process::Process;
use crate::home::mover::send_saved::send_saved;
use crate::home::mover::{FromMover, OutJob, register};
use crate::migrate::fault;
use crate::sys::cpu;
use crate::sys::tracked;
use crate::wire::client::Client;
use crate::wire::control::Outcome;
use crate::wire::extension::Features;
use crate::wire::frame::write_frame;
use crate::wire::refusal::Refusal;

#[derive(Debug, thiserror::Error)]
enum RecoveryError {
    #[error("its protection has just ended")]
    Unprotected,
    #[error("it received too many signals")]
    TooManySignals,
    #[error("one of its threads is missing")]
    MissingThread,
    #[error("its memory at home is incomplete")]
    MissingMemory,
    #[error("the result of its last syscall could not be stored")]
    MissingReply,
    #[error("its last writes cannot be undone, because another process has changed {0}")]
    FileChanged(String),
    #[error("{0} has changed since a finished task mapped it")]
    InputChanged(String),
    #[error("its logged tasks cannot be repeated from its last recovery point")]
    StaleLog,
}

impl From<RecoveryError> for io::Error {
    fn from(error: RecoveryError) -> Self {
        io::Error::other(error)
    }
}

/// The job of a mover that resumes a process. It follows [`RecoveryJob::ARGUMENT`] on the command line.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecoveryJob {
    pub process: OutJob,
    /// Its node is the home node. That needs no mosd, unless a host has to replay its task log.
    pub is_at_home: bool,
}

impl RecoveryJob {
    pub const ARGUMENT: &str = "recover";
}

/// The entry of that mover.
pub(crate) fn run(job: &RecoveryJob, mut warden: UnixStream) -> io::Result<()> {
    let pid = job.process.pid;
    let outcome = match recover(job, &mut warden) {
        Ok(outcome) => outcome,
        Err(_) if tracked::ends(pid) => Outcome::Gone,
        Err(why) => Outcome::Stayed(why),
    };
    log::debug!("recovery of process {pid}: {outcome:?}");
    fault::point(fault::RECOVERED_POINT)?;
    write_frame(&mut warden, &FromMover::Result(outcome))
}

fn recover(recovery: &RecoveryJob, warden: &mut UnixStream) -> Result<Outcome, Refusal> {
    let (job, pid) = (&recovery.process, recovery.process.pid);
    let give_up = |error: &io::Error| {
        if error.kind() != io::ErrorKind::OutOfMemory && !tracked::ends(pid) {
            tracked::say(
                pid,
                &format!("mosrun: process {pid} cannot be recovered: {error}\n"),
            );
            abandon(pid);
        }
    };
    let (first, journal) = fence::claim(pid)?.ok_or(Refusal::passing("it needs no recovery"))?;
    let mut rewound = rewind::rewind(pid, first, &journal).inspect_err(give_up)?;
    // The point may be older than the last migration.
    let journey = &mut rewound.image.journey;
    journey.nmigs = journey.nmigs.max(job.nmigs);
    journey.cpu_away_ns = journey.cpu_away_ns.max(job.cpu_away_ns);
    let nmigs = journey.nmigs;
    if recovery.is_at_home && !rewound.task_log.has_entries {
        // Another node may have them.
        (rewound.image.program.check_registers(cpu::xfeatures())).map_err(Refusal::passing)?;
        resume::at_home(pid, rewound, warden).inspect_err(give_up)?;
        return Ok(Outcome::Done);
    }
    let client = &mut Client::connect(&Paths::from_env())?;
    let process = Process::new(job, &register(client)?);
    let (memory, deputies) = (&rewound.memory, &mut rewound.deputies);
    let at_home = memory.unchanged();
    let task_log = &mut rewound.task_log;
    let on_offer = |features: Option<Features>| {
        if task_log.has_entries && !features.is_some_and(|it| it.contains(Features::TASK_LOGS)) {
            return Err(Refusal::lasting(
                "that node's release of mos cannot repeat its tasks",
            ));
        }
        Ok(task_log.hand_over(&journal, nmigs).inspect_err(give_up)?)
    };
    send_saved(
        &process,
        rewound.image,
        (memory, &at_home),
        deputies,
        warden,
        client,
        on_offer,
    )
    .map(Outcome::Moved)
}
