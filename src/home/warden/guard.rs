//! Who guards the warden: a process that does nothing but keep the tree's listener, the records of what was received from it and
//! of the tree's sessions, and leased files open, and start a warden again that was killed.
//! Without a listener every notified call of the tree would fail.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use crate::home::launch::{Hello, Introduction, WardenJob};
use crate::home::private::storage::Storage;
use crate::home::warden::received::Received;
use crate::home::warden::safe::{Lender, Safe};
use crate::home::warden::serve;
use crate::home::warden::sessions::{self, Sessions};
use crate::home::warden::state::Guarded;
use crate::sys::poll::{self, Interest};
use crate::sys::unix::{self, Ended, Fork};
use crate::sys::{lent, process, socket};
use crate::wire::frame::{read_frame, write_frame};

/// Between the death of a warden and the next one, so that one that cannot live does not keep a processor busy.
const PAUSE: Duration = Duration::from_millis(100);

/// The entry of `mos-warden`: `launch` is the connection to mosrun, which is told first who this is. Ends with the tree.
pub fn run(job: &WardenJob, mut launch: UnixStream) -> io::Result<()> {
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
    let mut safe = Safe::default();
    let record = unix::memfd(c"received")?;
    let sessions = (unix::memfd(c"sessions")?, sessions::above(job.pid));
    loop {
        let (ours, theirs) = UnixStream::pair()?;
        match unix::fork()? {
            Fork::Child => {
                drop(ours);
                // The guard has no part of it: that would keep the warden from noticing the end of its tree.
                let calls = Received::new(listener, record);
                warden(
                    job,
                    &hello,
                    calls,
                    launch.take(),
                    (Lender::new(theirs, safe), &sessions, private.clone()),
                )
            }
            Fork::Parent { child } => {
                launch = None;
                drop(theirs);
                safe.serve(&ours);
                if unix::reap(child, true)?.is_some_and(|(_, ended)| ended == Ended::Exited(0)) {
                    return Ok(());
                }
            }
        }
        // Readable or not: what counts is whether anybody runs under the filter.
        let ready = poll::wait_events(
            &[(listener.as_fd().as_raw_fd(), Interest::Write)],
            Some(PAUSE),
        )?;
        if ready[0].hung_up {
            return Ok(());
        }
    }
}

/// What a warden has of the guard: leased files, sessions and those above them, private files.
type Outliving<'a> = (Lender, &'a (File, Vec<i32>), Option<Arc<Storage>>);

fn warden(
    job: &WardenJob,
    hello: &Hello,
    calls: io::Result<Received>,
    launch: Option<UnixStream>,
    (lender, (record, above), private): Outliving<'_>,
) -> ! {
    let sessions = record
        .try_clone()
        .and_then(|record| Sessions::new(record, above.clone(), &job.settings));
    let served = sessions.and_then(|sessions| {
        let kept = Guarded {
            lender,
            sessions,
            private,
        };
        serve::serve(job, hello, calls?, launch, kept)
    });
    let status = match served {
        Ok(()) => 0,
        Err(error) => {
            log::warn!("warden of {}: {error}", job.pid);
            1
        }
    };
    process::exit_now(status)
}
