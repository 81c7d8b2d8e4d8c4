//! Reuses the host of an exited guest for the next program from the same home.
//!
//! The warden keeps the channel open. The next guest is a copy of the cleared process.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::Inbox;
use crate::guest::ipc::Ipc;
use crate::guest::lifecycle::exec::is_replaceable;
use crate::guest::lifecycle::loader::{load_program, unload};
use crate::guest::lifecycle::start::{
    Connections, StartAt, StartFrom, discard, prepare_to_park, start_threads, wait_until_parked,
};
use crate::guest::mm::Memory;
use crate::guest::rollback;
use crate::guest::task::{Current, Thread, padded};
use crate::guest::{Guest, signal};
use crate::image::format::attributes::words::{self, Of};
use crate::image::format::calls::Question;
use crate::image::restore::successor::{self, Fetched, Successor};
use crate::image::{self, HomeId, Meta, capture};
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::deputy::{Deputy, StubFrame};
use crate::migrate::tracee;
use crate::sys::abi::{self, SIG_DFL, SIG_IGN};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::ctl::SUCCESSOR_AT;
use crate::wire::warden::{self, Fetches, Reuse};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct IdleHost {
    /// The warden will never reuse this host. Shared by its guests.
    is_unwanted: Arc<AtomicBool>,
}

impl IdleHost {
    pub(super) fn inherited(&self) -> IdleHost {
        IdleHost {
            is_unwanted: Arc::clone(&self.is_unwanted),
        }
    }

    /// Offers the host of an exiting guest. Returns whether the warden keeps the channel.
    pub(super) fn offer(&self, current: &mut Current, mm: &Memory) -> io::Result<bool> {
        if self.is_unwanted.load(Ordering::Relaxed)
            || !is_replaceable(current, mm)
            || current.is_vfork_child()
        {
            return Ok(false);
        }
        let (node, channel) = (current.host().node(), current.thread().channel_fd());
        let offer = warden::OfferHost(node, channel, Fetches::Programs);
        let reply = current.deputy().call_warden(offer)?.unwrap_or(Reuse::Never);
        self.is_unwanted
            .fetch_or(reply == Reuse::Never, Ordering::Relaxed);
        current.collect_signals()?;
        Ok(reply == Reuse::Kept)
    }
}

/// A process that home has offered and this host has admitted.
struct Admitted {
    connections: Connections,
    image: Meta,
    program: (Successor, Fetched),
}

impl Guest {
    /// Waits for the next process, and returns it as a running guest.
    pub(super) fn reuse_host(&mut self) -> io::Result<Option<Guest>> {
        let Some(exit) = self.task.threads()[0].forwarded().map(|sent| sent.call) else {
            return Ok(None);
        };
        // Disconnect from mosd first: home asks at once whether this node has capacity.
        *self.task.control() =
            Control::unannounced(self.task.home().clone(), Ipc::default().streams().peers());
        unload(&mut self.task.first(), &exit)?;
        self.task.host().mark_blocked(self.task.inbox());
        let Some(next) = admit_next(&mut self.task.first())? else {
            return Ok(None);
        };
        let (inbox, original) = (Arc::new(Inbox::new()?), self.task.pid());
        self.task.host().add_thread(original, self.task.inbox());
        let pid = self
            .spawner
            .copy_for(&self.task, original, Pid(next.image.seat.home.pid))?;
        self.start_next(next, pid, &inbox)
            .map(Some)
            .inspect_err(|_| discard(self.task.host(), &inbox, pid))
    }

    fn start_next(&self, next: Admitted, pid: Pid, inbox: &Arc<Inbox>) -> io::Result<Guest> {
        let thread = next.image.program.threads[0].clone();
        let (mut blank, ipc) =
            next.connections
                .into_task(&self.task, inbox, next.image, |deputy| {
                    Thread::new(&thread, pid, deputy)
                })?;
        signal::reset_handlers(
            &blank,
            pid,
            &inherited_actions(pid)?,
            &blank.program().actions,
        )?;
        prepare_to_park(&blank)?;
        tracee::cont(pid.0, 0)?;
        let (call, cache) = (wait_until_parked(&blank)?, self.mm.cache());
        let (task, files) = load_program(&mut blank.first(), &call, cache, &next.program)?;
        let mut guest = Guest::assemble(task, ipc, StartFrom::IdleHost(self, files));
        if guest.protection.is_some() {
            // The previous user of the channel may have been protected.
            rollback::extend_timeouts(&mut guest.task.first())?;
        }
        guest.protect_start()?;
        start_threads(&mut guest.task, StartAt::Entry)?;
        guest.task.control().register();
        Ok(guest)
    }
}

fn admit_next(previous: &mut Current) -> io::Result<Option<Admitted>> {
    let Some(header) = next_reply(previous.deputy())? else {
        return Ok(None);
    };
    let (pid, len) = ((header >> 32) as i32, u64::from(header as u32));
    let (home, stub) = (
        HomeId {
            pid,
            ..previous.home().clone()
        },
        previous.stub(),
    );
    let channel = previous.deputy().end().try_clone_to_owned()?;
    let mut connections = Connections::new(home.clone(), Deputy::new(channel, stub, 0))?;
    let deputy = &mut connections.deputy;
    let description = deputy.read_memory(stub + SUCCESSOR_AT, len)?;
    let program = successor::read(&description)?;
    let mut image = admit_program(previous, deputy, &program.0, Pid(pid))?;
    image.seat.home = home;
    Ok(Some(Admitted {
        connections,
        image,
        program,
    }))
}

/// Skips late signals of the previous deputy. Returns `None` if home has no further process.
fn next_reply(deputy: &mut Deputy) -> io::Result<Option<u64>> {
    let deadline = Instant::now() + TIMEOUT;
    while deputy.wait(deadline.saturating_duration_since(Instant::now()))? {
        match deputy.read_frame() {
            Ok(StubFrame::Reply { value, .. }) => return Ok(Some(value as u64)),
            Ok(StubFrame::Signal(_)) => {}
            Err(_) => break,
        }
    }
    Ok(None)
}

/// Returns the image of the process as if it were about to call exec here.
fn admit_program(
    previous: &Current,
    deputy: &mut Deputy,
    program: &Successor,
    pid: Pid,
) -> io::Result<Meta> {
    deputy.channel_fd = program.thread.channel_fd;
    let mut image = previous.image().clone();
    image.program.actions = deputy.actions()?;
    // The new process inherits the previous guest's attributes.
    if !has_same_attributes(previous, deputy)? {
        return Err(io::Error::other("the process has unusual attributes"));
    }
    deputy.set_actions(&mirrored_all(&image.program.actions, previous.stub()))?;
    image.program.threads = vec![image::Thread {
        tid: pid.0,
        words: previous.thread().attributes().clone(),
        ..image::Thread::default()
    }];
    (image.journey.nmigs, image.journey.cpu_away_ns) = (program.nmigs, program.cpu_away_ns);
    Ok(image)
}

fn has_same_attributes(previous: &Current, deputy: &mut Deputy) -> io::Result<bool> {
    let [process, thread] = [Of::Process, Of::Thread].map(words::questions);
    let mdwe = Question {
        nr: abi::SYS_PRCTL,
        args: padded([abi::PR_GET_MDWE]),
        at: None,
    };
    let state = capture::whole_state(deputy, &[&process[..], &thread, &[mdwe]].concat())?;
    let (of_process, rest) = state.more.split_at(process.len());
    let (of_thread, mdwe) = rest.split_at(thread.len());
    Ok(
        words::told(Of::Process, of_process) == previous.program().words
            && words::told(Of::Thread, of_thread)
                == words::of_calls(previous.thread().attributes())
            && !state.times_cpu
            && !state.has_segments
            && mdwe[0].0 <= 0,
    )
}

/// A cleared process still ignores the signals that its program did.
fn inherited_actions(pid: Pid) -> io::Result<Vec<[u64; 4]>> {
    let ignored = procfs::status(pid.0)?.ignored;
    let handler = |signo| {
        if ignored & abi::bit(signo) == 0 {
            SIG_DFL
        } else {
            SIG_IGN
        }
    };
    Ok((1..=64).map(|signo| [handler(signo), 0, 0, 0]).collect())
}
