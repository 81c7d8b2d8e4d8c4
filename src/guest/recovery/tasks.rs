//! Watches the tasks of a pool's worker, so that one without effects can be repeated after a loss, and
//! needs no recovery points (`docs/internals/tasks.md`).
//!
//! The warden learns of an effect before it happens. Tasks without effects cost no request.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, Instant};

use super::Protection;
use super::effects::Effects;
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::Current;
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::timeout::scaled;
use crate::syscall::traces;
use crate::wire::tasks::{Event, REPORT, Report};

/// The hook calls lseek(2) on this fd, with its channel as the offset and a [`Step`] as `whence`.
const FD: Fd = Fd(-0x6d6f74);
/// A longer task gets recovery points.
const LONG_TASK: Duration = Duration::from_secs(60);
/// Each task with an effect multiplies the number of tasks without one that must precede the end of points.
const DOUBT_FACTOR: u32 = 4;

/// `applets/workers/_mos_tasks.py` has the same numbers.
#[derive(Clone, Copy)]
enum Step {
    /// The worker could be replaced now.
    Begin,
    /// A task has returned, and its result follows.
    End,
    /// It cannot be replaced until the next `Begin`.
    Stop,
    /// The calling thread does what every new worker does, until `Resume`.
    Pause,
    Resume,
    /// A task begins under `--retry-tasks`.
    BeginExempt,
    /// Only returns whether it has had no effect since `Begin`, as all steps do.
    Ask,
}

impl Step {
    fn of(call: &Syscall) -> Option<Step> {
        use Step::*;
        let all = [Begin, End, Stop, Pause, Resume, BeginExempt, Ask];
        let step = all.get(call.args[2] as u32 as usize).copied();
        step.filter(|_| call.nr == abi::SYS_LSEEK && call.fd() == FD)
    }
}

#[derive(Default)]
pub(super) struct Tasks {
    /// Present while the warden relies on this host to report the next effect.
    watched: Option<Effects>,
    is_exempt: bool,
    paused: HashSet<Pid>,
    /// A paused thread may have opened something since the warden's last check.
    needs_check: bool,
    began_at: Option<Instant>,
    is_long: bool,
    /// The tasks with an effect, and those without one since the last of them.
    with_effect: u32,
    without_effect: u32,
    replaces_points: bool,
    has_short_timeouts: bool,
}

impl Tasks {
    pub(super) fn is_repeatable(&self) -> bool {
        self.is_exempt || self.watched.is_some()
    }

    pub(super) fn replaces_points(&self) -> bool {
        self.replaces_points && self.is_repeatable()
    }

    /// Call about once a second of CPU time.
    pub(super) fn on_computed(&mut self) {
        if self
            .began_at
            .is_some_and(|it| it.elapsed() > scaled(LONG_TASK))
        {
            (self.is_long, self.replaces_points) = (true, false);
        }
    }

    fn report(&mut self, current: &mut Current, event: Event, channel: Fd) -> io::Result<()> {
        let sockets = current.threads().iter().map(|it| it.channel_fd());
        let report = Report {
            event,
            channel,
            nmigs: current.image().journey.nmigs as u16,
            first_hidden: sockets.min().unwrap_or(Fd(0)),
        };
        let reply = current.deputy().ask_warden(REPORT, 1, report.pack())?;
        self.watched = (reply >= 0).then(|| Effects::new(Fd(reply as i32)));
        self.needs_check = false;
        Ok(())
    }

    fn stop_watching(&mut self, current: &mut Current, event: Event) -> io::Result<()> {
        match self.watched.take() {
            Some(watched) => self.report(current, event, watched.channel),
            None => Ok(()),
        }
    }

    fn on_step(&mut self, current: &mut Current, step: Step, channel: Fd) -> io::Result<()> {
        match step {
            Step::Begin => {
                self.began_at = Some(Instant::now());
                if let Some(watched) = &mut self.watched {
                    watched.channel = channel;
                } else if !current.fds().has_ipc() {
                    // Data on a direct stream would not pass the gate.
                    self.report(current, Event::Watching, channel)?;
                }
            }
            Step::End => {
                if self.watched.is_some() && self.needs_check {
                    self.report(current, Event::Watching, channel)?;
                }
                (self.with_effect, self.without_effect) = match self.watched {
                    Some(_) => (self.with_effect, self.without_effect.saturating_add(1)),
                    None => (self.with_effect.saturating_add(1), 0),
                };
                self.replaces_points = !std::mem::take(&mut self.is_long)
                    && self.without_effect >= DOUBT_FACTOR.saturating_pow(self.with_effect);
            }
            Step::Stop => {
                self.is_exempt = false;
                self.stop_watching(current, Event::Effect)?;
            }
            Step::Pause => {
                self.paused.insert(current.tid());
            }
            Step::Resume => {
                self.paused.remove(&current.tid());
            }
            Step::BeginExempt => {
                (self.is_exempt, self.began_at) = (true, Some(Instant::now()));
                self.replaces_points = !std::mem::take(&mut self.is_long);
            }
            Step::Ask => {}
        }
        Ok(())
    }

    fn before_syscall(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        let Some(watched) = &mut self.watched else {
            return Ok(());
        };
        if self.paused.contains(&call.tid()) && !call.is_exec() {
            let trace = traces::trace(call.nr, &call.args);
            self.needs_check |= trace == traces::Trace::Seen && call.nr != abi::SYS_WRITE;
        } else if watched.is_lasting(current, call)? {
            log::debug!(target: "mos::tasks", "process {}: {}", current.home_pid(), traces::told(call.nr, &call.args));
            self.stop_watching(current, Event::Effect)?;
        }
        Ok(())
    }

    /// A worker that can be replaced does not wait for the end of an outage.
    fn adjust_timeouts(&mut self, current: &mut Current) -> io::Result<()> {
        if current.can_roll_back() {
            // They are extended when that ends.
            self.has_short_timeouts = false;
        } else if self.has_short_timeouts != self.is_repeatable() {
            self.has_short_timeouts = self.is_repeatable();
            match self.has_short_timeouts {
                true => rollback::shorten_timeouts(current)?,
                false => rollback::extend_timeouts(current)?,
            }
        }
        Ok(())
    }
}

impl Protection {
    /// Call before each syscall. Returns its result if it is a step of the hook.
    pub fn watch_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<i64>> {
        let (step, requests) = (Step::of(call), current.deputy().requests);
        match step {
            Some(step) => {
                self.tasks
                    .on_step(current, step, Fd::from_arg(call.args[1]))?;
                if matches!(step, Step::Begin | Step::Stop) {
                    self.account.budget.end_task_credit();
                }
                self.tasks.replaces_points &= self.mode() == Mode::Implied;
                if self.tasks.replaces_points() && (current.can_roll_back() || self.log.is_some()) {
                    rollback::commit_before_request(current, None)?;
                    self.close_journal(current)?;
                }
            }
            None => self.tasks.before_syscall(current, call)?,
        }
        self.tasks.adjust_timeouts(current)?;
        if current.deputy().requests != requests {
            current.collect_signals()?;
        }
        Ok(step.map(|_| self.tasks.watched.is_some().into()))
    }

    /// Call before a store to shared memory.
    pub fn watch_store(&mut self, current: &mut Current) -> io::Result<()> {
        match self.tasks.paused.contains(&current.tid()) {
            true => Ok(()),
            false => self.tasks.stop_watching(current, Event::Effect),
        }
    }

    /// Call before the deputies get another owner.
    pub fn watch_departure(&mut self, current: &mut Current) -> io::Result<()> {
        self.tasks.stop_watching(current, Event::Leaving)
    }

    /// Call before the threads of a migrated process run. What it has done at home is unknown.
    pub fn watch_arrival(&mut self, current: &mut Current) -> io::Result<()> {
        if current.image().journey.home_has.is_some() {
            self.tasks.report(current, Event::Arrived, Fd(0))?;
        }
        if self.tasks.is_repeatable() {
            self.account.budget.end_task_credit();
        }
        self.tasks.adjust_timeouts(current)
    }
}
