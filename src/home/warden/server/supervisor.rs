//! The warden's parent, which restarts it if it is killed. It holds what must survive: the seccomp listener,
//! the records of notifications, sessions and checkpoints, leased files and private files.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use crate::home::launch::{Hello, Introduction, Ready, WardenJob};
use crate::home::private::storage::Storage;
use crate::home::warden::checkpoint::Records;
use crate::home::warden::link::Notifications;
use crate::home::warden::mm::keeper::{LeaseKeeper, LeaseRegistry};
use crate::home::warden::tree::{self, Sessions, Stderr};
use crate::sys::ids::Pid;
use crate::sys::poll::{self, Interest};
use crate::sys::unix::{self, Ended, Fork};
use crate::sys::{lent, process, process_limit, sharers, socket};
use crate::wire::events::{Change, Event};
use crate::wire::frame::{read_frame, write_frame};

/// The delay before a restart, so that a failing warden does not occupy a CPU.
const PAUSE: Duration = Duration::from_millis(100);
/// The exit status of a warden that could not create its threads.
const NO_THREAD: i32 = 2;

/// The entry point of `mos-warden`. `launch` is the connection to mosrun. Returns when the job ends.
pub fn run(job: &WardenJob, mut launch: UnixStream) -> io::Result<()> {
    // The program keeps its own limit.
    if let Err(error) = unix::raise_file_limit() {
        log::info!("cannot raise the limit on open files: {error}");
    }
    let private = match job.private.is_empty() {
        true => None,
        false => Storage::create(job.private.clone().into())
            .inspect_err(|error| log::warn!("private files of {}: {error}", job.pid))
            .ok(),
    };
    let introduction = Introduction {
        guard: process::pid(),
        may_trace: lent::may_trace() || lent::is_held(),
        private: private.is_some(),
    };
    write_frame(&mut launch, &introduction)?;
    let private = private.map(|storage| storage.share(&mut launch));
    let private = private.transpose()?.map(Arc::new);
    let hello: Hello = read_frame(&mut launch, 1 << 16)?;
    let mut byte = [0];
    let (_, fd) = socket::recv_with_fd(&launch, &mut byte)?;
    let listener = fd.ok_or_else(|| io::Error::other("mosrun sent no seccomp listener"))?;
    let mut launch = Some(launch);
    let mut keeper = LeaseKeeper::default();
    let record = unix::memfd(c"received")?;
    let sessions = (unix::memfd(c"sessions")?, tree::ancestors(Pid(job.pid)));
    let checkpoints = Records::create()?;
    sharers::record_inherited(Pid(job.pid));
    let stderr = Stderr::of(Pid(job.pid));
    let mut has_named_limit = false;
    loop {
        let (ours, theirs) = UnixStream::pair()?;
        let is_at_limit = match unix::fork() {
            // The job's syscalls would fail if this process closed the listener.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => match &mut launch {
                Some(launch) => {
                    return write_frame(launch, &Ready::No(super::cannot_start(&error)));
                }
                None => true,
            },
            Err(error) => return Err(error),
            Ok(Fork::Child) => {
                drop(ours);
                // Only the warden may hold the wakeup pipe, or it would miss the end of the job.
                let calls = Notifications::new(listener, record);
                warden(
                    job,
                    &hello,
                    calls,
                    launch.take(),
                    (
                        LeaseRegistry::new(theirs, keeper),
                        &sessions,
                        checkpoints,
                        private.clone(),
                    ),
                    stderr,
                )
            }
            Ok(Fork::Parent { child }) => {
                launch = None;
                drop(theirs);
                keeper.serve(&ours);
                match unix::reap(child, true)?.map(|(_, ended)| ended) {
                    Some(Ended::Exited(0)) => return Ok(()),
                    ended => ended == Some(Ended::Exited(NO_THREAD)),
                }
            }
        };
        // Only a hangup matters: it means that no process uses the filter.
        let ready = poll::wait_events(
            &[(listener.as_fd().as_raw_fd(), Interest::Write)],
            Some(PAUSE),
        )?;
        if ready[0].hung_up {
            return Ok(());
        }
        let is_repeated = std::mem::replace(&mut has_named_limit, is_at_limit);
        if is_at_limit && is_repeated {
            continue;
        } else if is_at_limit {
            let limit = process_limit::exhausted();
            let text = format!(
                "mosrun: {limit}; the job may be blocked until mos-warden can be restarted\n"
            );
            stderr.write(&[Pid(job.pid)], &text);
        }
        let text = "gets a new mos-warden, because the last one failed or was killed";
        Event::of(Pid(job.pid), Change::Warning(text.into())).report();
    }
}

/// The leases, the session record with the job's ancestors, the records of checkpoints, and the private files.
type Preserved<'a> = (
    LeaseRegistry,
    &'a (File, Vec<Pid>),
    Records,
    Option<Arc<Storage>>,
);

fn warden(
    job: &WardenJob,
    hello: &Hello,
    calls: io::Result<Notifications>,
    launch: Option<UnixStream>,
    (leases, (record, ancestors), checkpoints, private): Preserved<'_>,
    stderr: Stderr,
) -> ! {
    let sessions = record
        .try_clone()
        .and_then(|record| Sessions::new(record, ancestors.clone(), &job.settings));
    let served = sessions.and_then(|sessions| {
        let persistent = Persistent {
            leases,
            sessions,
            checkpoints,
            private,
            stderr,
        };
        super::serve(job, hello, calls?, launch, persistent)
    });
    let status = match served {
        Ok(()) => 0,
        Err(error) => {
            log::warn!("warden of {}: {error}", job.pid);
            match error.kind() {
                io::ErrorKind::WouldBlock => NO_THREAD,
                _ => 1,
            }
        }
    };
    process::exit_now(status)
}

/// The state that the supervisor preserves between wardens.
pub struct Persistent {
    pub(super) leases: LeaseRegistry,
    pub(super) sessions: Sessions,
    pub(super) checkpoints: Records,
    pub(super) stderr: Stderr,
    pub(super) private: Option<Arc<Storage>>,
}
