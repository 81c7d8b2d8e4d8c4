//! Forwards syscalls to the deputy, and continues those that are split or interrupted.
//!
//! A thread has at most one request in flight, recorded in its phase. Signals that reached the host
//! before a request is sent take effect before it.
//!
//! The busy-polling history is inherited on fork and exec. A syscall that a migration interrupts is
//! repeated on the destination, with its remaining time and data.

mod busy_poll;
mod interrupted;
mod staging;

use std::io;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use crate::guest::forward::busy_poll::BusyPoll;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Forwarded, Medium, Phase, Progress, Task};
use crate::migrate::deputy::sockets;
use crate::sys::{abi, load};
use crate::syscall::{
    self, After, Forward, Home, PIECE, Plan, Portion, Resume, SHORT_PIECE, SocketWait,
};
use crate::wire::channel::{ABORTABLE, ABORTED, HEARD_SHIFT, PROGRAM};

pub use interrupted::{is_interruption, on_interrupted};
pub(crate) use staging::{extend_staging, has_staging};
pub use staging::{grow_staging, staging_area};

#[derive(Clone, Copy, Default)]
pub struct Forwarder {
    busy_poll: BusyPoll,
    /// A new syscall was just sent. Retries and further pieces must not starve other events.
    expects_reply: bool,
}

impl Forwarder {
    pub fn start(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        mut forward: Forward,
        mut progress: Progress,
    ) -> io::Result<Action> {
        let nr = call.nr;
        if let Some(left) = current.thread_mut().continuation().take_time(nr) {
            if let Some(wait) = syscall::socket_wait(nr) {
                return Ok(wait_for_socket(current, call, wait, left));
            }
            syscall::with_time_left(nr, &mut forward, left.as_nanos() as u64);
            progress.timeout = Some(left);
        } else if progress.timeout.is_none() {
            progress.timeout =
                syscall::time_out_ns(nr, &call.args, &current.memory()).map(Duration::from_nanos);
        }
        progress.uninterruptible |= syscall::is_long_write(nr, &call.args)
            && current.fds().get(call.fd()).medium == Some(Medium::File);
        self.expects_reply = progress.done == 0;
        send(current, call, forward, progress)
    }

    /// Most replies come quickly, so a single-threaded guest first waits for its deputy alone.
    pub fn gets_quick_reply(&mut self, task: &mut Task) -> bool {
        let (true, [thread]) = (std::mem::take(&mut self.expects_reply), task.threads_mut()) else {
            return false;
        };
        if thread.has_idle_deputy() {
            return false;
        }
        let deputy = thread.deputy_mut();
        let sample = self
            .busy_poll
            .poll(load::has_to_spare, || deputy.has_frame());
        let has_arrived = deputy.answers();
        self.busy_poll.record(sample);
        has_arrived
    }
}

fn send(
    current: &mut Current,
    call: &Syscall,
    forward: Forward,
    progress: Progress,
) -> io::Result<Action> {
    if !current.is_single_threaded() && current.deputy().queue().has(abi::SYS_MMAP) {
        // Another thread's request, which may need the mapping, could overtake this one.
        current.flush_all()?;
    }
    let mut sent = Box::new(Forwarded {
        call: *call,
        forward,
        progress,
        sent_at: Instant::now(),
        was_stopped: false,
    });
    if !progress.uninterruptible && !current.deputy().signals.is_empty() {
        // The deputy has already caught these, so they would not interrupt it.
        sent.progress.signalled = true;
        current.collect_signals()?;
        return on_interrupted(current, *sent, ABORTED);
    }
    let abortable = if progress.uninterruptible {
        0
    } else {
        ABORTABLE
    };
    let program = current.program_flag();
    let flags = &mut sent.forward.request.flags;
    *flags &= !(PROGRAM | u64::from(u16::MAX) << HEARD_SHIFT);
    *flags |= program | abortable | current.deputy().heard();
    current.thread_mut().staging().is_pinned |= sent.forward.is_lent();
    current.load().count_bytes(sent.forward.input.len());
    if sent.forward.input.len() as u64 > SHORT_PIECE {
        // Sending it may take many seconds.
        current.publish_traffic();
    }
    let result = current
        .deputy()
        .send(&sent.forward.request, &sent.forward.input);
    current.unless_disconnected(result)?;
    current.thread_mut().enter(Phase::Forwarded(sent));
    Ok(Action::Pending)
}

/// Where a syscall's buffers can be placed at home.
pub fn home_layout(current: &mut Current, call: &Syscall) -> Home {
    let is_stream =
        syscall::sends(call.nr) && current.fds().get(call.fd()).medium == Some(Medium::Stream);
    let staging = *current.thread_mut().staging();
    Home {
        piece: if is_stream { SHORT_PIECE } else { PIECE },
        stub: current.deputy().base,
        big: staging.area.filter(|_| !staging.is_pinned),
        channels: *current.fds().hidden(),
        held: *current.fds().shared_memory(),
        pid: current.home().pid,
    }
}

/// Finds out before a large write whether it goes to a file or a pipe.
pub fn probe_target(current: &mut Current, call: &Syscall) -> io::Result<()> {
    if syscall::is_long_write(call.nr, &call.args) {
        current.is_regular_file(call.fd())?;
        current.collect_signals()?;
    }
    Ok(())
}

/// Looks a syscall up in the table, unless it continues an interrupted one.
pub fn plan_syscall(current: &mut Current, call: &Syscall) -> Action {
    let Syscall { nr, args, .. } = *call;
    match std::mem::take(current.thread_mut().continuation()) {
        // A sleep or poll that started natively, and whose deadline only the home kernel knows.
        Resume::RestartBlock { nr: was } if was == nr => {
            let output = (nr == abi::SYS_POLL).then(|| (args[0], args[1] * 8));
            return Action::execute(Plan::Forward(Forward::continued(output)));
        }
        Resume::Written { nr: was, bytes } if was == nr => {
            return to_home(
                current,
                call,
                Progress {
                    done: bytes,
                    ..Progress::default()
                },
            );
        }
        time @ Resume::TimeLeft { .. } => *current.thread_mut().continuation() = time,
        _ => {}
    }
    let (home, memory) = (home_layout(current, call), current.full_memory());
    Action::execute(syscall::plan(nr, args, &memory, &home))
}

/// Forwards a syscall whatever its class.
pub fn to_home(current: &mut Current, call: &Syscall, progress: Progress) -> Action {
    let home = home_layout(current, call);
    let plan = syscall::forward(
        call.nr,
        call.args,
        &current.full_memory(),
        &home,
        progress.done,
    );
    Action::Execute(Box::new(plan), progress)
}

pub fn to_home_uninterruptibly(current: &mut Current, call: &Syscall) -> Action {
    to_home(
        current,
        call,
        Progress {
            uninterruptible: true,
            ..Progress::default()
        },
    )
}

/// Waits out the rest of a socket's own timeout before a repeated syscall.
fn wait_for_socket(
    current: &mut Current,
    call: &Syscall,
    wait: SocketWait,
    left: Duration,
) -> Action {
    let ns = left.as_nanos().try_into().unwrap_or(u64::MAX);
    let plan = syscall::until_ready(
        call.args,
        wait,
        ns,
        &current.memory(),
        &home_layout(current, call),
    );
    Action::Execute(
        Box::new(plan),
        Progress {
            timeout: Some(left),
            ..Progress::default()
        },
    )
}

/// Takes the result of one request. Breaks with that of the whole syscall if it is complete.
pub fn on_result(
    current: &mut Current,
    sent: &Forwarded,
    value: i64,
) -> io::Result<ControlFlow<i64, Action>> {
    let (call, mut progress) = (&sent.call, sent.progress);
    if value > 0 && syscall::sends(call.nr) {
        let rate = &mut current.fds_mut().get_mut(call.fd()).writes;
        rate.on_reply(sent.sent_at.elapsed());
    }
    let home = home_layout(current, call);
    let next = syscall::after(
        &sent.forward,
        call.nr,
        call.args,
        &current.full_memory(),
        &home,
        value,
    );
    match next {
        After::Done(result) if is_cut_short(current, sent, result) => {
            *current.thread_mut().continuation() = Resume::Written {
                nr: call.nr,
                bytes: result as u64,
            };
            Ok(ControlFlow::Continue(Action::RESTART))
        }
        After::Done(result) => current
            .thread_mut()
            .result_of_wait(call, result)
            .map(ControlFlow::Break),
        After::More(plan) => {
            if matches!(sent.forward.step, Portion::Piece { .. }) {
                progress.done += value.max(0) as u64;
                progress.uninterruptible =
                    progress.uninterruptible || current.is_regular_file(call.fd())?;
            }
            progress.timeout = progress
                .timeout
                .map(|left| left.saturating_sub(sent.sent_at.elapsed()));
            Ok(ControlFlow::Continue(Action::Execute(plan, progress)))
        }
    }
}

/// Whether a blocking transfer is short only because of a migration.
fn is_cut_short(current: &mut Current, sent: &Forwarded, result: i64) -> bool {
    let Forwarded { call, progress, .. } = sent;
    progress.migrating
        && !progress.signalled
        && result > 0
        && current.is_leaving()
        && syscall::whole_transfer(call.nr, &call.args, &current.full_memory())
            .is_some_and(|wanted| wanted > result as u64)
        && (!syscall::copies(call.nr) || current.is_regular_file(call.fd()).unwrap_or(false))
        && (!syscall::receives_all(call.nr, &call.args)
            || sockets::is_stream(current.deputy(), call.args[0]).unwrap_or(false))
}
