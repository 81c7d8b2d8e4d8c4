//! Watches the tasks of a pool's worker, so that one without effects can be repeated after a loss, and
//! needs no recovery points (`docs/internals/tasks.md`).
//!
//! The warden learns of an effect before it happens. Tasks without effects cost no request.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use super::Protection;
use super::effects::{self, Effects, Holder};
use crate::guest::host::Syscall;
use crate::guest::rollback;
use crate::guest::task::Current;
use crate::image::store::journal::Mode;
use crate::sys::abi;
use crate::sys::ids::{Fd, Pid};
use crate::sys::timeout::scaled;
use crate::syscall::traces;
use crate::wire::tasks::{Event, Report};
use crate::wire::warden::{self, Request};

/// The hook calls lseek(2) on this fd, with its channel as the offset and a [`Step`] as `whence`.
const FD: Fd = Fd(-0x6d6f74);
/// A task that computes for longer gets recovery points.
const LONG_TASK: Duration = Duration::from_secs(60);
/// Each task with an effect multiplies the number of tasks without one that must precede the end of points.
const DOUBT_FACTOR: u32 = 4;

/// `applets/workers/_mos_warden.py` has the same numbers.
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
    /// Its effects do not matter until the next `Begin` or `Stop`. Under `--retry-tasks`, this precedes
    /// each result.
    Exempt,
    /// Only returns whether its task could be repeated, as all steps do.
    Ask,
}

impl Step {
    fn of(call: &Syscall) -> Option<Step> {
        use Step::*;
        let all = [Begin, End, Stop, Pause, Resume, Exempt, Ask];
        let step = all.get(call.args[2] as u32 as usize).copied();
        step.filter(|_| call.nr == abi::SYS_LSEEK && call.fd() == FD)
    }
}

#[derive(Default)]
pub(super) struct Tasks {
    /// Present while the warden relies on this host to report that the task cannot be repeated.
    watched: Option<Effects>,
    paused: HashSet<Pid>,
    /// Since the warden's last check, it may have gained something that holds output.
    needs_check: bool,
    /// The same, unless it has closed all new files again.
    has_opened: bool,
    /// The thread of whose open with `O_CREAT` the warden has been told.
    creator: Option<Pid>,
    /// The warden expects it on another host.
    is_leaving: bool,
    /// For how long the current task has computed. `None` if it has not begun on this host.
    computed: Option<Duration>,
    is_long: bool,
    /// The tasks with an effect, and those without one since the last of them.
    with_effect: u32,
    without_effect: u32,
    replaces_points: bool,
    has_short_timeouts: bool,
}

impl Tasks {
    pub(super) fn is_repeatable(&self) -> bool {
        self.watched.is_some()
    }

    fn is_exempt(&self) -> bool {
        (self.watched.as_ref()).is_some_and(|it| it.channel == Report::EXEMPT)
    }

    pub(super) fn replaces_points(&self) -> bool {
        self.replaces_points && self.is_repeatable()
    }

    /// Call about once a second while the process computes.
    pub(super) fn on_computed(&mut self) {
        self.computed = self.computed.map(|it| it + Duration::from_secs(1));
        if self.computed > Some(scaled(LONG_TASK)) {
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
        let reply = current.deputy().call_warden(warden::ReportTask(report))?;
        self.watched = reply.ok().map(Effects::new);
        // No other report makes the warden check.
        self.needs_check = event != Event::Watching || channel == Report::NEW_WORKER;
        current.fds_mut().take_new_files();
        Ok(())
    }

    fn stop_watching(&mut self, current: &mut Current, event: Event) -> io::Result<()> {
        match self.watched.take() {
            Some(watched) => self.report(current, event, watched.channel),
            None => Ok(()),
        }
    }

    /// Has the warden look for anything new that could hold the output of the task that ends.
    fn check_output(&mut self, current: &mut Current) -> io::Result<()> {
        self.needs_check |=
            std::mem::take(&mut self.has_opened) && current.fds_mut().take_new_files();
        match self.watched.as_ref().map(|it| it.channel) {
            Some(channel) if self.needs_check => self.report(current, Event::Watching, channel),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, current: &mut Current, channel: Fd) -> io::Result<()> {
        self.computed = Some(Duration::ZERO);
        match &mut self.watched {
            Some(watched) if watched.channel != Report::EXEMPT => {
                watched.channel = channel;
                Ok(())
            }
            // Data on a direct stream would not pass the gate.
            _ if current.fds().has_ipc() => self.stop_watching(current, Event::Effect),
            _ => self.report(current, Event::Watching, channel),
        }
    }

    fn end(&mut self, current: &mut Current) -> io::Result<()> {
        self.check_output(current)?;
        if self.watched.is_some() {
            self.without_effect = self.without_effect.saturating_add(1);
        } else if self.computed.is_some() {
            (self.with_effect, self.without_effect) = (self.with_effect.saturating_add(1), 0);
        }
        self.replaces_points = !std::mem::take(&mut self.is_long)
            && self.without_effect >= DOUBT_FACTOR.saturating_pow(self.with_effect);
        Ok(())
    }

    fn exempt(&mut self, current: &mut Current) -> io::Result<()> {
        self.computed = Some(Duration::ZERO);
        self.replaces_points = !std::mem::take(&mut self.is_long);
        match self.is_exempt() {
            true => self.check_output(current),
            false => self.report(current, Event::Watching, Report::EXEMPT),
        }
    }

    fn on_step(&mut self, current: &mut Current, step: Step, channel: Fd) -> io::Result<()> {
        match step {
            Step::Begin => self.begin(current, channel)?,
            Step::End => self.end(current)?,
            Step::Stop => self.stop_watching(current, Event::Effect)?,
            Step::Pause => {
                self.paused.insert(current.tid());
            }
            Step::Resume => {
                self.paused.remove(&current.tid());
            }
            Step::Exempt => self.exempt(current)?,
            Step::Ask => {}
        }
        Ok(())
    }

    fn before_syscall(&mut self, current: &mut Current, call: &Syscall) -> io::Result<()> {
        let Some(watched) = &mut self.watched else {
            return Ok(());
        };
        // The buffer of the standard output may also hold what the task has printed.
        let is_output = matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV) && call.fd() == Fd(1);
        let is_paused = self.paused.contains(&call.tid()) && !is_output;
        match effects::new_holder(call) {
            Some(Holder::File) => self.has_opened = true,
            Some(Holder::Socket) => self.needs_check |= is_paused,
            Some(Holder::Other) => self.needs_check = true,
            None => {}
        }
        if watched.channel == Report::EXEMPT
            && !is_paused
            && let Some((directory, path)) = effects::new_file(current, call)
        {
            (current.deputy()).notify_warden(Request::BeforeCreation(directory), &path)?;
            self.creator = Some(call.tid());
        }
        let is_ignored = (is_paused || watched.channel == Report::EXEMPT) && !call.is_exec();
        if !is_ignored && watched.is_lasting(current, call)? {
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
        if self.tasks.creator.take_if(|it| *it == call.tid()).is_some() {
            (current.deputy()).notify_warden(Request::AfterCreation, &[])?;
        }
        match step {
            Some(step) => {
                self.tasks
                    .on_step(current, step, Fd::from_arg(call.args[1]))?;
                if matches!(step, Step::Begin | Step::Stop) {
                    self.account.budget.end_task_credit();
                }
                self.drop_replaced_points(current)?;
            }
            None => self.tasks.before_syscall(current, call)?,
        }
        self.tasks.adjust_timeouts(current)?;
        if current.deputy().requests != requests {
            current.collect_signals()?;
        }
        Ok(step.map(|_| self.tasks.watched.is_some().into()))
    }

    fn drop_replaced_points(&mut self, current: &mut Current) -> io::Result<()> {
        self.tasks.replaces_points &= self.mode() == Mode::Implied;
        if self.tasks.replaces_points()
            && !current.is_replaying()
            && (current.can_roll_back() || self.log.is_some())
        {
            rollback::commit_before_request(current, None)?;
            self.close_journal(current)?;
        }
        Ok(())
    }

    /// Call before a store to shared memory.
    pub fn watch_store(&mut self, current: &mut Current) -> io::Result<()> {
        match self.tasks.is_exempt() || self.tasks.paused.contains(&current.tid()) {
            true => Ok(()),
            false => self.tasks.stop_watching(current, Event::Effect),
        }
    }

    /// Call before the deputies get another owner.
    pub fn watch_departure(&mut self, current: &mut Current) -> io::Result<()> {
        self.tasks.is_leaving |= self.tasks.is_repeatable();
        self.tasks.stop_watching(current, Event::Leaving)
    }

    /// Call after a failed migration, before the threads run. Otherwise the next host would continue a
    /// watch that has missed effects.
    pub(crate) fn watch_stay(&mut self, current: &mut Current) -> io::Result<()> {
        match std::mem::take(&mut self.tasks.is_leaving) {
            true => self.tasks.report(current, Event::Arrived, Fd(0)),
            false => Ok(()),
        }
    }

    /// For a worker whose effects do not matter. Returns whether it needs no journal.
    pub(super) fn exempt_arrival(&mut self, current: &mut Current) -> io::Result<bool> {
        if current.image().journey.home_has.is_none() {
            self.tasks.exempt(current)?;
            self.drop_replaced_points(current)?;
        }
        Ok(self.tasks.replaces_points())
    }

    /// Call before the threads of a migrated process run. What it has done at home is unknown.
    pub fn watch_arrival(&mut self, current: &mut Current) -> io::Result<()> {
        if current.image().journey.home_has.is_some() {
            self.tasks.report(current, Event::Arrived, Fd(0))?;
            if self.tasks.is_repeatable() {
                self.tasks.computed = Some(Duration::ZERO);
                self.tasks.replaces_points = self.mode() == Mode::Implied && !current.has_journal();
            }
        }
        if self.tasks.is_repeatable() {
            self.account.budget.end_task_credit();
        }
        self.tasks.adjust_timeouts(current)
    }
}
