//! Process attributes that exist on both nodes: credentials, scheduling and memory limits.
//!
//! The deputy always has the current values. A change is made at home first, where the kernel
//! checks it, and then in the guest.
//!
//! The values are in the image, so they are inherited and migrate. Cached credentials survive fork
//! and in-place exec, which excludes set-user-ID programs.

use std::io;

use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Task, padded};
use crate::image::format::areas;
use crate::image::format::attributes::words;
use crate::image::format::calls::{self, Calls, Question};
use crate::image::transfer::layout;
use crate::image::{Area, Kind, restore};
use crate::sys::limits::{self, RLIMIT_AS, RLIMIT_DATA, RLIMIT_STACK};
use crate::sys::scheduling::Scheduling;
use crate::sys::{abi, mem, turn};
use crate::syscall::foregone::{self, IDS};
use crate::syscall::{self, Follows};
use crate::wire::channel::DATA;

/// The initial stack size on Linux. Later growth cannot be observed in a guest.
const INITIAL_STACK: u64 = 132 << 10;
const MAX_SKIPPED_POLLS: u8 = 9;
/// A poll costs both nodes about a twentieth of this CPU time.
const MIN_NS_PER_POLL: u64 = 20_000_000;

#[derive(Clone, Copy, Default)]
pub struct Attributes {
    /// The results of `getuid` and related syscalls.
    ids: [Option<i64>; IDS.len()],
    skipped_polls: u8,
    /// The guest's CPU time at the last poll.
    polled_ns: u64,
}

impl Attributes {
    /// Call once a second. [`sync_scheduling`] waits for all deferred writes, and so leaves the link idle.
    pub(crate) fn is_poll_due(&mut self, task: &Task, cpu_ns: u64) -> bool {
        let is_writing = task.threads().iter().any(|it| it.deputy().has_writes());
        let has_computed = cpu_ns.abs_diff(self.polled_ns) >= MIN_NS_PER_POLL;
        let is_due = has_computed && !is_writing || self.skipped_polls == MAX_SKIPPED_POLLS;
        self.polled_ns = if is_due { cpu_ns } else { self.polled_ns };
        self.skipped_polls = if is_due { 0 } else { self.skipped_polls + 1 };
        is_due
    }

    pub fn cached_id(&self, call: &Syscall) -> Option<Action> {
        self.ids[IDS.iter().position(|nr| *nr == call.nr)?].map(Action::Reply)
    }

    /// Applies to the guest what a syscall has changed at home.
    pub fn on_success(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        result: i64,
    ) -> io::Result<Option<Action>> {
        if foregone::changes_ids(call.nr) {
            self.ids.fill(None);
        }
        // Replies to several threads can arrive out of order.
        if current.is_single_threaded()
            && let Some(index) = IDS.iter().position(|nr| *nr == call.nr)
        {
            self.ids[index] = Some(result);
        }
        match syscall::follows(call.nr, &call.args) {
            Follows::Nothing => Ok(None),
            Follows::Same => {
                let mut of_thread = current.thread().attributes().clone();
                words::noted(
                    call.nr,
                    &call.args,
                    &mut current.image_mut().program.words,
                    &mut of_thread,
                );
                *current.thread_mut().attributes_mut() = of_thread;
                current.clear_extra_mask()?;
                Ok(Some(Action::Native))
            }
            Follows::Scheduling => sync_scheduling(current).map(|()| None),
            Follows::Limit(resource) => sync_limit(current, call, resource, result),
        }
    }
}

/// Applies a memory limit. A guest's stack is always mapped up to its limit.
fn sync_limit(
    current: &mut Current,
    call: &Syscall,
    resource: u32,
    result: i64,
) -> io::Result<Option<Action>> {
    let (_, limit) =
        current
            .deputy()
            .call_out(abi::SYS_PRLIMIT64, padded([0, resource.into()]), 3, 16)?;
    current.collect_signals()?;
    let (program, [soft, hard, ..]) = (&mut current.image_mut().program, calls::words(&limit));
    match resource {
        RLIMIT_DATA => program.memory_limits[0] = soft,
        RLIMIT_AS => program.memory_limits[1] = soft,
        _ => program.stack_limit = (soft, hard),
    }
    let vmas = areas::areas(current.live_tid().0)?;
    let growth = layout::more_stack(&vmas, current.program()).filter(|_| resource == RLIMIT_STACK);
    if growth.is_none() && resource == RLIMIT_STACK {
        return Ok(None);
    }
    let stack = vmas.iter().filter(|vma| vma.kind == Kind::Stack);
    let stack = stack.map(Area::len).sum::<u64>() + growth.map_or(0, |(start, end)| end - start);
    if !current.stop_in(call)? {
        return Ok(Some(Action::Pending));
    }
    set_limits(current, stack.saturating_sub(INITIAL_STACK))?;
    if let Some((start, end)) = growth {
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
        let flags = flags | abi::MAP_FIXED_NOREPLACE | abi::MAP_GROWSDOWN;
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        if let Err(error) =
            current.inject(abi::SYS_MMAP, [start, end - start, prot, flags, u64::MAX])
        {
            log::debug!("cannot grow the stack of {}: {error}", current.home_pid());
        }
    }
    Ok(Some(Action::Resume(result)))
}

/// The stopped thread sets its own limits, because the host may run as another user.
fn set_limits(current: &Current, unused_stack: u64) -> io::Result<()> {
    let (mut injector, buffer) = (current.injector(current.tid())?, current.stub() + DATA);
    for (resource, soft) in restore::limits_here(current.program(), unused_stack) {
        let (_, hard) = limits::own(resource)?;
        mem::write_all(
            current.tid().0,
            buffer,
            &[soft.min(hard), hard].map(u64::to_le_bytes).concat(),
        )?;
        current.host().call_through(
            current.inbox(),
            &mut injector,
            abi::SYS_SETRLIMIT,
            padded([resource.into(), buffer]),
        )?;
    }
    injector.finish().map(drop)
}

/// Copies each deputy's policy, nice value and affinity, which other processes can also change.
pub fn sync_scheduling(task: &mut Task) -> io::Result<()> {
    const PRIO_PROCESS: u64 = 0;
    /// The raw `getpriority` returns this minus the nice value.
    const NZERO: i64 = 20;
    let Some(idle) = task.idle_thread() else {
        return Ok(());
    };
    let query = |nr, args| Question {
        nr,
        args: padded(args),
        at: None,
    };
    let tids = task.threads().iter().map(|thread| thread.home_tid().arg());
    let queries = Vec::from_iter(tids.flat_map(|tid| {
        [
            query(abi::SYS_GETPRIORITY, [PRIO_PROCESS, tid]),
            query(abi::SYS_SCHED_GETSCHEDULER, [tid, 0]),
        ]
    }));
    let mut current = task.current(idle);
    let replies = current
        .read_affinity()
        .and_then(|()| current.deputy().ask(&queries));
    let Some(replies) = task.unless_disconnected(replies)? else {
        return Ok(());
    };
    let ceiling = Scheduling::of(0)?;
    for (thread, replies) in task
        .threads_mut()
        .iter_mut()
        .zip(replies.as_chunks::<2>().0)
    {
        let (tid, priority, policy) = (thread.tid(), replies[0].0, replies[1].0);
        let Ok(now) = Scheduling::of(tid.0) else {
            continue;
        };
        if priority < 0 || policy < 0 || turn::is_real_time(policy as u32) {
            continue;
        }
        let wanted = Scheduling {
            nice: (NZERO - priority) as i32,
            ..now.with_policy(policy as u32)
        };
        words::note_scheduling(thread.attributes_mut(), &wanted);
        let wanted = wanted.no_better_than(&ceiling);
        if wanted != now
            && let Err(error) = wanted.give(tid.0)
        {
            log::debug!("cannot set the nice value of thread {tid}: {error}");
        }
    }
    // A signal would interrupt any syscall whose notification has not been received.
    task.host().receive_all(task.inbox())?;
    task.apply_affinity()?;
    task.current(idle).collect_signals()
}
