//! Reuses the host of an exited guest for the next program or forked worker from the same home.
//!
//! The warden keeps the channel open. The next guest is a copy of the cleared process, or of a
//! worker template.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::Inbox;
use crate::guest::ipc::Ipc;
use crate::guest::lifecycle::exec::is_replaceable;
use crate::guest::lifecycle::exit::kill_in_background;
use crate::guest::lifecycle::loader::{Template, load_program, load_worker, unload};
use crate::guest::lifecycle::start::{
    Connections, StartAt, StartFrom, discard, prepare_to_park, start_threads, wait_until_parked,
};
use crate::guest::mm::Memory;
use crate::guest::task::{Current, Thread, padded};
use crate::guest::{Guest, signal};
use crate::image::attributes::words::{self, Of};
use crate::image::calls::Question;
use crate::image::successor::{self, Fetched, Successor};
use crate::image::young::Young;
use crate::image::{self, HomeId, Meta, Moment, capture};
use crate::migrate::deputy::{Deputy, StubFrame};
use crate::migrate::mirror::mirrored_all;
use crate::migrate::tracee;
use crate::sys::abi::{self, SIG_DFL, SIG_IGN};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::wire::ctl::{FETCHES, IS_YOUNG, KEPT, NEVER, SUCCESSOR_AT, VACANT};
use crate::wire::frame::{LIMIT, read_frame};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct IdleHost {
    /// The warden will never reuse this host. Shared by its guests.
    is_unwanted: Arc<AtomicBool>,
    template: Option<Template>,
}

impl IdleHost {
    pub(super) fn inherited(&self) -> IdleHost {
        IdleHost {
            is_unwanted: Arc::clone(&self.is_unwanted),
            template: None,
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
        let packed =
            u64::from(u32::from(current.host().node())) << 32 | current.thread().channel_fd().arg();
        let reply = current
            .deputy()
            .ask_warden(VACANT, FETCHES.into(), packed)?;
        self.is_unwanted.fetch_or(reply <= NEVER, Ordering::Relaxed);
        current.collect_signals()?;
        Ok(reply == KEPT)
    }
}

enum Payload {
    Program(Box<(Successor, Fetched)>),
    Worker(Box<Young>),
}

/// A process that home has offered and this host has admitted.
struct Admitted {
    connections: Connections,
    image: Meta,
    payload: Payload,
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
        let template = self.idle_host.template.take();
        match template {
            Some(_) => kill_in_background(self.task.pid()),
            None => unload(&mut self.task.first(), &exit)?,
        }
        self.task.host().mark_blocked(self.task.inbox());
        let Some(next) = admit_next(&mut self.task.first())? else {
            return Ok(None);
        };
        let (inbox, original) = (
            Arc::new(Inbox::new()?),
            template.as_ref().map_or(self.task.pid(), Template::pid),
        );
        self.task.host().add_thread(original, self.task.inbox());
        let pid = self
            .spawner
            .copy_for(&self.task, original, Pid(next.image.seat.home.pid))?;
        self.start_next(next, pid, &inbox, template)
            .map(Some)
            .inspect_err(|_| discard(self.task.host(), &inbox, pid))
    }

    fn start_next(
        &self,
        next: Admitted,
        pid: Pid,
        inbox: &Arc<Inbox>,
        mut template: Option<Template>,
    ) -> io::Result<Guest> {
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
        let current = &mut blank.first();
        let ((task, files), at) = match &next.payload {
            Payload::Program(program) => (
                load_program(current, &call, cache, program)?,
                StartAt::Entry,
            ),
            Payload::Worker(worker) => (
                load_worker(current, &call, cache, worker, &mut template)?,
                StartAt::Snapshot,
            ),
        };
        let mut guest = Guest::assemble(task, ipc, StartFrom::IdleHost(self, files));
        start_threads(&mut guest.task, at)?;
        guest.task.control().register();
        guest.idle_host.template = template.filter(|_| matches!(next.payload, Payload::Worker(_)));
        Ok(guest)
    }
}

fn admit_next(previous: &mut Current) -> io::Result<Option<Admitted>> {
    let Some(header) = next_reply(previous.deputy())? else {
        return Ok(None);
    };
    let (pid, len, is_worker) = (
        (header >> 32) as i32,
        header & (IS_YOUNG - 1),
        header & IS_YOUNG != 0,
    );
    // A worker's deputy confirms that it has the channel.
    if is_worker && next_reply(previous.deputy())?.is_none() {
        return Ok(None);
    }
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
    let (mut image, payload) = if is_worker {
        let worker = Box::new(read_frame(&mut &description[..], LIMIT)?);
        (
            admit_worker(previous, deputy, &worker)?,
            Payload::Worker(worker),
        )
    } else {
        let program = Box::new(successor::read(&description)?);
        (
            admit_program(previous, deputy, &program.0, Pid(pid))?,
            Payload::Program(program),
        )
    };
    image.seat.home = home;
    Ok(Some(Admitted {
        connections,
        image,
        payload,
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

/// The new process inherits the previous guest's attributes, so they must be equal.
fn require_same(is_same: bool) -> io::Result<()> {
    match is_same {
        true => Ok(()),
        false => Err(io::Error::other("the process has unusual attributes")),
    }
}

fn admit_worker(previous: &Current, deputy: &mut Deputy, worker: &Young) -> io::Result<Meta> {
    worker.meta.check()?;
    let (new, old) = (&worker.meta.program, previous.program());
    if let Some(why) = previous.host().cpu_mismatch(&new.needs, false) {
        return Err(io::Error::other(why));
    }
    let owner = |home: &HomeId| (home.node, home.tree, home.uid);
    require_same(
        owner(&worker.meta.seat.home) == owner(previous.home())
            && (new.stub, &new.vdso_hash, &new.words) == (old.stub, &old.vdso_hash, &old.words)
            && new.threads[0].words == *previous.thread().attributes(),
    )?;
    deputy.channel_fd = new.threads[0].channel_fd;
    let mut image = worker.meta.clone();
    // Wait if the monotonic clock would otherwise go backwards.
    std::thread::sleep(image.arrived(Moment::now(previous.clock_offsets().0)));
    image.journey.nmigs += 1;
    Ok(image)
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
    require_same(has_same_attributes(previous, deputy)?)?;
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
