//! Calls of a guest that set what its home and the kernel here both keep: home makes them first, and says whether they may be made.

use std::io;

use crate::guest::process::{Ending, Guest};
use crate::guest::thread::Call;
use crate::image::attributes::words;
use crate::image::calls::{Calls, Question};
use crate::image::{areas, layout};
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::scheduling::Scheduling;
use crate::sys::turn;
use crate::syscall::{self, Follows, GuestMemory};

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
            Follows::Stack(at) => self.follow_stack(t, call, (at, result)),
        }
    }

    /// The stack may grow to more: the guest gets all of that at once, as what it began with.
    fn follow_stack(
        &mut self,
        t: usize,
        call: &Call,
        (at, result): (u64, i64),
    ) -> io::Result<bool> {
        let notification = &call.notification;
        let whose = notification.args[0] as i32;
        let other =
            notification.nr as u64 == abi::SYS_PRLIMIT64 && ![0, self.home_pid()].contains(&whose);
        let mut limit = [0; 16];
        if other || self.memory(t).read(at, &mut limit).is_err() {
            return Ok(false);
        }
        let limit = u128::from_le_bytes(limit);
        let (soft, hard) = (limit as u64, (limit >> 64) as u64);
        self.meta.program.stack_limit = (soft, hard);
        let areas = areas::areas(self.guest())?;
        let Some(more) = layout::more_stack(&areas, &self.meta.program) else {
            return Ok(false);
        };
        if !self.take_out(t, notification)? {
            return Ok(true);
        }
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
        self.go_on_with(t, result).map(|()| true)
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
