//! What a warden knows of a job and cannot read from its processes. A checkpoint stores it by field
//! name, and a restart gives it to the new warden.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;

use serde::{Deserialize, Serialize};

use crate::wire::extension::{Features, Message};
use crate::wire::frame::read_frame;

/// The size limit of a message between a mover and its warden, in bytes.
pub(crate) const MAX_MESSAGE_LEN: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roles {
    /// The job runs under `--workers`.
    pub has_workers: bool,
    /// It was not given `--no-survive` as well.
    pub is_protected: bool,
    /// When the job was first started, in nanoseconds since 1970. A warden knows it only after a restart.
    pub began_ns: i64,
    pub processes: Vec<Role>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Role {
    pub pid: i32,
    /// It has announced itself as the worker of a pool.
    pub is_worker: bool,
    pub has_migrated: bool,
    /// Its workers announce themselves.
    pub has_pool: bool,
    /// It serves a pool, as a template does.
    pub is_helper: bool,
    pub tasks: TaskRole,
    /// How many of its files in append mode the Python hook flushes after each task.
    pub flushed_files: u32,
}

/// Whether a pool may repeat the tasks of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TaskRole {
    #[default]
    Plain,
    /// It has begun its tasks, and will tell its host where each begins.
    Watched,
    /// Its effects do not matter, and it needs no recovery points: it has `--retry-tasks`, or is a new
    /// worker of loky.
    Exempt,
}

/// The extensions of [`super::FromMover`]. A mover runs the same binary as its warden.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FromMoverExt {
    /// The processes of a checkpoint are stopped. The reply is [`Roles`].
    AskRoles,
    /// All processes of a checkpoint are restored, and none has run yet.
    Restored(Roles),
    /// The reply is the number of bytes that home has free for the job.
    AskRoom,
    /// A process is restored only to be frozen, since home lacks the memory.
    Freezes { pid: i32, bytes: u64 },
    /// A tree checkpoint has read all of its processes, and only its file remains to be written.
    Resumed,
    /// The reply is the pids that now belong to a tree checkpoint, besides that of its top process.
    AskMembers,
}

impl Message for FromMoverExt {
    fn requires(&self) -> Option<Features> {
        Some(Features::EXTENSIONS)
    }
}

impl FromMoverExt {
    pub fn send(&self, warden: &mut UnixStream) -> io::Result<()> {
        let frame = Features::SUPPORTED.frame(self);
        warden.write_all(&frame.ok_or(io::ErrorKind::Unsupported)?)
    }
}

impl Roles {
    /// The job's processes must be stopped, since they can change their roles.
    pub fn ask(warden: &mut UnixStream) -> io::Result<Roles> {
        FromMoverExt::AskRoles.send(warden)?;
        read_frame(warden, MAX_MESSAGE_LEN)
    }
}
