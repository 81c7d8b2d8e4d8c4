//! Migrates the guest to another node or home. If that fails, it continues here.

use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::config;
use crate::guest::control::MigrationRequest;
use crate::guest::control::copies;
use crate::guest::control::keepalive::with_keepalive;
use crate::guest::host::{ignore_esrch, lock};
use crate::guest::lifecycle::pre_copy::{
    Outbound, home_may_freeze, should_pre_copy, start_pre_copy,
};
use crate::guest::mm::program_vmas;
use crate::guest::recovery::{Protection, Purpose};
use crate::guest::task::{Ending, Task, Thread, ThreadIndex, ignore_disconnect};
use crate::guest::{Guest, rollback};
use crate::image::format::ranges::Range;
use crate::image::{Meta, Moment};
use crate::migrate::deputy::Meanwhile;
use crate::migrate::deputy::mirror::mirrored_all;
use crate::migrate::outgoing::{Outgoing, send_mail};
use crate::migrate::source::{self, Rest};
use crate::migrate::tracee;
use crate::sys::{abi, outage, stub};
use crate::wire::control::{Figures, Outcome, Target};
use crate::wire::refusal::Refusal;

/// The backoff of a forced return: home may be busy, or its mosd restarting.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

impl Guest {
    pub(in crate::guest) fn request_migration(
        &mut self,
        request: MigrationRequest,
    ) -> io::Result<()> {
        // Recovery points use the same dirty bits as pre-copy.
        let has_dirty_bits = self.task.may_bypass_gate()
            || !self.task.is_return_home(request.to) && self.may_suspend_points();
        let task = &mut self.task;
        let is_next =
            request.may_wait && task.migration().has_begun() && !task.migration().has_postponed();
        if !is_next && let Some(outcome) = immediate_outcome(task, request.to) {
            task.report_outcome(&request, outcome);
            return Ok(());
        }
        if !task.is_return_home(request.to) && !copies::share(&task.shared_control())? {
            let why = Refusal::passing(
                "it must return home, because a file that it maps may have changed",
            );
            task.report_outcome(&request, Outcome::Stayed(why));
            return Ok(());
        }
        let awaits_peer =
            !request.is_forced && self.ipc.mailboxes().delays_migration_until().is_some();
        if is_next
            || self.mm.is_in_post_copy()
            || awaits_peer
            || task.is_replaying()
            || !task.try_unpatch()?
        {
            task.migration_mut().postpone(request);
        } else if !(request.may_pre_copy()
            && has_dirty_bits
            && should_pre_copy(task, &self.mm, request.to))
        {
            task.stop_for(request)?;
        } else if let Err(why) = start_pre_copy(task, &mut self.mm, request) {
            task.report_attempt(&request, Outcome::Stayed(why));
        }
        Ok(())
    }

    pub(in crate::guest) fn retry_postponed_migration(&mut self) -> io::Result<()> {
        match self.task.migration_mut().take_postponed() {
            Some(request) => self.request_migration(request),
            None => Ok(()),
        }
    }

    /// Migrates if all threads have stopped for that.
    pub(in crate::guest) fn leave_if_ready(&mut self) -> io::Result<()> {
        while let Some(request) = self.task.ready_to_leave() {
            self.mm.wait_for_post_copy();
            if self.task.is_replaying() && !request.is_forced {
                self.stay(&request, Refusal::passing("it is repeating its tasks"))?;
                continue;
            } else if self.task.is_replaying() {
                let why = "it must return home before it has repeated its tasks";
                return Err(rollback::abandon_replay(&mut self.task.first(), why));
            }
            // A return overwrites pages at home on which an older point depends.
            if self.task.is_return_home(request.to)
                || (self.protection.as_ref()).is_some_and(Protection::has_new_private_fds)
            {
                self.take_point(ThreadIndex::FIRST, Purpose::default())?;
            }
            match self.send_with_retries(&request)? {
                Ok(figures) => {
                    let (task, ms) = (&mut self.task, self.cpu.local_ns() / 1_000_000);
                    log::info!("process {} left after {ms} ms of CPU time", task.home_pid());
                    task.report_attempt(&request, Outcome::Moved(figures));
                    let node = task.node_of(request.to);
                    task.migration_mut().complete(node);
                    task.end(Ending::Moved);
                }
                Err(why) => self.stay(&request, why)?,
            }
        }
        Ok(())
    }

    /// Repeats a forced return for as long as the deputy lives; the warden ends a wait for memory, and a
    /// return that keeps failing. The outer error is fatal to the guest.
    fn send_with_retries(
        &mut self,
        request: &MigrationRequest,
    ) -> io::Result<Result<Figures, Refusal>> {
        let mut backoff = MIN_BACKOFF;
        loop {
            let result = with_keepalive(&self.task.shared_control(), || self.send(request));
            let current = &mut self.task.first();
            if result.is_ok()
                || !request.is_forced
                || current.try_home(abi::SYS_GETPID, []).is_err()
            {
                return Ok(result);
            }
            if !current.has_fds_to_migrate()? {
                // All threads are stopped, so waiting would not free an fd.
                let why = "it cannot return home: too many open files";
                return match current.migration().is_evicted() {
                    true => Ok(Err(Refusal::passing(why))),
                    false => Err(io::Error::other(why)),
                };
            }
            if current.migration().is_evicted() && !current.migration().has_postponed() {
                let onward = current.control().take_onward_request();
                if let Some(onward) = onward {
                    current.migration_mut().postpone(onward);
                    return Ok(result);
                }
            }
            // Several returning guests could otherwise fill home's memory with partial images.
            let is_partial = current.migration_mut().take_return_accepted();
            if current.control().take_discard_request() || is_partial {
                if current.needs_home_copy() {
                    self.save_home_copy(ThreadIndex::FIRST)?;
                }
                ignore_disconnect(self.mm.discard_home_copy_now(&mut self.task.first()))?;
            }
            // Give up on a guest that can never be captured.
            let mut image = self.capture().map_err(io::Error::other)?;
            if let Err(why) = self.export_cpu_state(&mut image, true) {
                return match self.task.migration().is_evicted() {
                    true => Ok(Err(why)),
                    false => Err(io::Error::other(format!("it cannot return home: {why}"))),
                };
            }
            self.task.shared_control().wait(&[], Some(backoff))?;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    fn stay(&mut self, request: &MigrationRequest, why: Refusal) -> io::Result<()> {
        let current = &mut self.task.first();
        current.migration_mut().cancel();
        current.report_attempt(request, Outcome::Stayed(why));
        if request.to == Target::Home {
            if request.needs_attempt {
                current.migration_mut().on_return_failed();
            }
            // Home may have restored part of the process.
            let actions = mirrored_all(&current.program().actions, current.stub());
            current.deputy().set_actions(&actions)?;
            if home_may_freeze() {
                // The stub would later take the contents of its buffer for the fds of a frozen process.
                let word = current.stub() + stub::PARKED;
                current.deputy().write_memory(word, &[0; 4])?;
            }
            self.fs.procfs().translate_offsets(current, false)?;
            current.image_mut().journey.home_marks = None;
            if current.migration_mut().take_return_accepted() {
                self.mm.discard_home_copy();
            }
        }
        self.ipc.mailboxes().resume(current)?;
        if let Some(protection) = &mut self.protection {
            protection.watch_stay(current)?;
        }
        for index in self.task.thread_indices() {
            self.task.current(index).resume_after_failed_migration()?;
        }
        self.retry_postponed_migration()
    }

    fn send(&mut self, request: &MigrationRequest) -> Result<Figures, Refusal> {
        let target = request.to;
        let to_home = self.task.is_return_home(target);
        let mut conn = match self.task.migration_mut().take_pre_copied() {
            Some(_) if !to_home && self.mm.files().has_newer_copy(&self.task)? => {
                return Err(Refusal::passing(
                    "it mapped a file again during the migration",
                ));
            }
            Some(conn) => conn,
            None => {
                let outbound = Outbound::connect(&mut self.task, &mut self.mm, request)?;
                outbound.begin(&mut lock(self.mm.sender()))?
            }
        };
        let mail = self.write_back(to_home)?;
        let mut image = self.capture()?;
        self.export_cpu_state(&mut image, to_home)?;
        let task = &mut self.task;
        // Post-copy needs this node to stay up.
        let stays_up = || {
            !task.migration().is_evicted()
                && task
                    .control()
                    .client()
                    .is_ok_and(|client| client.node_lasts())
        };
        send_mail(&mail, &mut conn)?;
        let mut sender = lock(self.mm.sender());
        let (_, unsent) = sender.last(&mut conn, image, stays_up)?;
        hand_over(task, &sender, conn, target, unsent)
    }

    /// Returns to the home node all state that does not migrate. The result is the mailbox state
    /// that does.
    fn write_back(&mut self, to_home: bool) -> Result<Vec<u8>, Refusal> {
        self.close_unused_journal()?;
        let current = &mut self.task.first();
        self.mm.unstash(current)?;
        self.ipc.streams().end_all(current)?;
        self.cpu.before_migration(current)?;
        self.fs.write_back(current, to_home)?;
        match to_home {
            true => self
                .ipc
                .mailboxes()
                .park_for_return(current)
                .map(|()| Vec::new()),
            false => Ok(self.ipc.mailboxes().capture(current)),
        }
    }

    fn export_cpu_state(&mut self, image: &mut Meta, to_home: bool) -> Result<(), Refusal> {
        let program = &mut image.program;
        let mut result = program.export_cpu_state(self.task.live_tid().0);
        // It will use those registers again, so the balancer must know them.
        self.task.image_mut().program.needs = program.needs;
        if to_home {
            let home_state = program.cpu_needs().home_state();
            result = program
                .check_registers(home_state)
                .map_err(Refusal::lasting)
                .and(result);
        }
        result
    }

    fn capture(&mut self) -> Result<Meta, Refusal> {
        let task = &mut self.task;
        task.threads_mut()
            .iter_mut()
            .try_for_each(Thread::freeze_signals)?;
        let mut image = task.image().clone();
        let program = &mut image.program;
        let vmas = program_vmas(task.live_tid(), program)?;
        program.threads.clear();
        for thread in task.threads_mut() {
            let (captured, brk) = thread.capture(program.stub, &vmas)?;
            program.threads.push(captured);
            program.mm.brk = brk;
        }
        self.mm.capture(task, vmas, program)?;
        // Times are read last, because being captured uses CPU time.
        for (captured, thread) in program.threads.iter_mut().zip(task.threads()) {
            captured.cpu_away_ns = thread.remote_cpu_ns();
        }
        program.sent = Moment::now(task.clock_offsets().0);
        image.journey.cpu_away_ns = self.cpu.remote_ns();
        image.seat.looks = self.fs.procfs().capture(task);
        Ok(image)
    }
}

fn immediate_outcome(task: &Task, target: Target) -> Option<Outcome> {
    let why = if !task.migration().is_idle() {
        "another migration is in progress"
    } else if task.is_vfork_child() {
        "it shares its parent's memory until it calls exec"
    } else {
        return task.control().refusal(target);
    };
    Some(Outcome::Stayed(Refusal::passing(why)))
}

/// Passes the deputies to the destination. The local process must never run again afterwards.
fn hand_over(
    task: &mut Task,
    sender: &Outgoing,
    mut conn: TcpStream,
    target: Target,
    unsent: Vec<Range>,
) -> Result<Figures, Refusal> {
    let cost = sender.toll(
        task.migration()
            .stopping_since()
            .unwrap_or_else(Instant::now),
    );
    let (node, stub) = (task.node_of(target), task.stub());
    let address = match node == task.home().node {
        true => node,
        false => task.first().deputy().reaches(node)?,
    };
    if !unsent.is_empty() {
        outage::set_timeout(&conn, config::outage::timeout())?;
    }
    let mut deputies = Vec::from_iter(task.threads_mut().iter_mut().map(Thread::deputy_mut));
    let (figures, heard) = source::hand_over(&mut conn, &mut deputies, (address, stub), cost)?;
    if unsent.is_empty() {
        ignore_esrch(tracee::kill(task.pid().0))?;
    } else {
        task.migration_mut().set_post_copy(Rest {
            conn,
            ranges: unsent,
            heard,
            distant: sender.is_distant(),
        });
    }
    Ok(figures)
}
