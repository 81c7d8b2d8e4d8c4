//! Calls of a guest that set what its home and the kernel here both keep: home makes them first, and says whether they may be made.

use std::io;

use crate::guest::process::{Ending, Guest};
use crate::guest::thread::Call;
use crate::image::attributes::words;
use crate::image::calls::{self, Calls, Question};
use crate::image::{Area, Kind, areas, layout, restore};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::inject::Injector;
use crate::sys::limits::{self, RLIMIT_AS, RLIMIT_DATA, RLIMIT_STACK};
use crate::sys::ptrace::Stopped;
use crate::sys::scheduling::Scheduling;
use crate::sys::{mem, turn};
use crate::syscall::{self, Follows};
use crate::wire::channel::DATA;

/// Bytes of stack with which Linux has a program begin. How far it has grown since cannot be told here.
const FIRST_STACK: u64 = 132 << 10;

impl Guest {
    /// What follows here when home has made a call. True: the guest's own kernel makes it as well, and that is its answer.
    pub fn follow_home(&mut self, t: usize, call: &Call, result: i64) -> io::Result<bool> {
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        match syscall::follows(nr, args) {
            Follows::Nothing => Ok(false),
            Follows::Same => {
                let known = &mut self.threads[t].words;
                words::noted(nr, args, &mut self.meta.program.words, known);
                self.let_in(t)?;
                self.let_through(t, &call.notification)?;
                Ok(true)
            }
            Follows::Scheduling => self.follow_scheduling().map(|()| false),
            Follows::Limit(resource) => self.follow_limit(t, call, (resource, result)),
        }
    }

    /// A limit of memory may be another now. If the stack may grow to more, the guest gets all of that at once, as what it began with.
    fn follow_limit(
        &mut self,
        t: usize,
        call: &Call,
        (resource, result): (u32, i64),
    ) -> io::Result<bool> {
        let notification = &call.notification;
        let args = [0, resource.into(), 0, 0, 0, 0];
        let (_, limit) = self.threads[t]
            .deputy
            .call_out(abi::SYS_PRLIMIT64, args, 3, 16)?;
        self.take_queued_signals(t)?;
        let (program, [soft, hard, ..]) = (&mut self.meta.program, calls::words(&limit));
        match resource {
            RLIMIT_DATA => program.memory_limits[0] = soft,
            RLIMIT_AS => program.memory_limits[1] = soft,
            _ => program.stack_limit = (soft, hard),
        }
        let areas = areas::areas(self.guest())?;
        let more =
            layout::more_stack(&areas, &self.meta.program).filter(|_| resource == RLIMIT_STACK);
        if more.is_none() && resource == RLIMIT_STACK {
            return Ok(false);
        }
        let stack = areas.iter().filter(|area| area.kind == Kind::Stack);
        let whole = stack.map(Area::len).sum::<u64>() + more.map_or(0, |(start, end)| end - start);
        if !self.take_out(t, notification)? {
            return Ok(true);
        }
        self.limit_memory(t, whole.saturating_sub(FIRST_STACK))?;
        if let Some(more) = more {
            self.add_stack(t, more);
        }
        self.go_on_with(t, result).map(|()| true)
    }

    /// Has a stopped thread set the limits of memory, of which so many bytes of stack are `unused`. The host may have another user.
    fn limit_memory(&self, t: usize, unused: u64) -> io::Result<()> {
        let (tid, stub) = (self.threads[t].tid, self.meta.program.stub);
        let mut injector = Injector::new(Stopped::known(tid), restore::gadget(stub))?;
        for (resource, soft) in restore::limits_here(&self.meta.program, unused) {
            // The hard limit, which it has from us, is not ours to raise.
            let (_, hard) = limits::own(resource)?;
            let both = [soft.min(hard), hard].map(u64::to_le_bytes);
            mem::write_all(tid, stub + DATA, &both.concat())?;
            let args = [resource.into(), stub + DATA, 0, 0, 0, 0];
            self.machine
                .call_through(&self.inbox, &mut injector, abi::SYS_SETRLIMIT, args)?;
        }
        injector.finish().map(drop)
    }

    fn add_stack(&mut self, t: usize, more: (u64, u64)) {
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
        let flags = flags | abi::MAP_FIXED_NOREPLACE | abi::MAP_GROWSDOWN;
        let args = [
            more.0,
            more.1 - more.0,
            abi::PROT_READ | abi::PROT_WRITE,
            flags,
            u64::MAX,
            0,
        ];
        if let Err(error) = self.inject(t, abi::SYS_MMAP, args) {
            log::debug!(
                "the stack of {} cannot grow to all that it may: {error}",
                self.home_pid()
            );
        }
    }

    /// Gives the threads here the policy and nice value that theirs at home have by now: also others than the program set them there.
    pub fn follow_scheduling(&mut self) -> io::Result<()> {
        const THREAD: u64 = 0;
        // What the call gives is never negative for one that succeeds.
        const LOWEST: i64 = 20;
        let Some(idle) = self.idle() else {
            return Ok(());
        };
        let ask = |nr, args| Question { nr, args, at: None };
        let of_thread = |tid: i32| {
            let nice = ask(abi::SYS_GETPRIORITY, [THREAD, tid as u64, 0, 0, 0, 0]);
            [
                nice,
                ask(abi::SYS_SCHED_GETSCHEDULER, [tid as u64, 0, 0, 0, 0, 0]),
            ]
        };
        let threads = self.threads.iter();
        let questions: Vec<Question> = threads.flat_map(|one| of_thread(one.home_tid)).collect();
        let replies = match self.threads[idle].deputy.ask(&questions) {
            Err(error) if is_cut(&error) => {
                self.ending = Some(Ending::HomeGone);
                return Ok(());
            }
            replies => replies?,
        };
        let ours = Scheduling::of(0)?;
        for (thread, replies) in self.threads.iter_mut().zip(replies.chunks_exact(2)) {
            let [(nice, _), (policy, _)] = [replies[0], replies[1]];
            // One that has ended, or may do so.
            let Ok(now) = Scheduling::of(thread.tid) else {
                continue;
            };
            if nice < 0 || policy < 0 || turn::is_real_time(policy as u32) {
                continue;
            }
            let wanted = Scheduling {
                nice: (LOWEST - nice) as i32,
                ..now.with_policy(policy as u32)
            };
            words::note_scheduling(&mut thread.words, &wanted);
            let wanted = wanted.no_better_than(&ours);
            if wanted != now
                && let Err(error) = wanted.give(thread.tid)
            {
                log::debug!("thread {}: it keeps its nice value: {error}", thread.tid);
            }
        }
        self.receive_notifications()?;
        self.take_queued_signals(idle)
    }

    /// Takes the notifications that are there, to be served later: a signal that is sent to a thread before its notification is received has
    /// its call fail, whatever the call is.
    fn receive_notifications(&mut self) -> io::Result<()> {
        self.machine.receive_all(&self.inbox)
    }
}
