//! When checkpoints are taken, under which names, and of which processes. Movers write them with
//! [`crate::home::checkpoint`].
//!
//! A checkpoint is taken at home, and a remote process goes back afterwards. A job has at most one
//! tree checkpoint in progress. A child begins its own series, with no interval. Exec and migration
//! keep the series; a restart continues the saved one.

mod group;
mod handover;
mod record;
mod restarts;
mod space;
pub mod thaws;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

pub use self::group::{Group, members, needs_group};
pub use self::record::Records;
use crate::home::checkpoint::saved::notice;
use crate::home::checkpoint::saved::series::Series;
use crate::home::mover::{Job, Saving};
use crate::home::private::storage::Storage;
use crate::home::warden::tree::{OwnRequest, Process, Request, Tree, lineage};
use crate::sys::abi::{EFAULT, SYS_OPEN};
use crate::sys::ids::Pid;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs, stub};
use crate::wire::control::{After, Frozen, Outcome, Target};

const MINUTE: Duration = Duration::from_secs(60);
/// The delay of a periodic checkpoint whose process is busy.
const RETRY: Duration = Duration::from_secs(5);
const PATH_MAX: usize = 4096;

pub const USES_MAILBOXES: &str = "has a mailbox or sends messages (see direct_communication(7))";

/// The checkpoint state of one process.
pub struct Schedule {
    series: Series,
    failure: Option<String>,
    /// Where it goes after the checkpoint.
    return_to: Option<Ipv4Addr>,
    /// The node that it left for a syscall, if no request has been carried out since.
    left: Option<Ipv4Addr>,
    /// Where it goes after a restart.
    restart_on: Option<Ipv4Addr>,
}

pub struct Checkpoints {
    schedules: HashMap<Pid, Schedule>,
    /// The next periodic checkpoints.
    due: HashMap<Pid, Instant>,
    group: Option<Group>,
    /// Pipes and sockets that the job has inherited.
    inherited: Vec<String>,
    /// Processes terminated by `chkexit`, with their ancestors. Their exit status does not show a
    /// queue that they are unfinished.
    exits: HashMap<Pid, Vec<Pid>>,
    pub(super) restarts: restarts::Restarts,
    pub(super) space: space::Space,
    pub(super) thaws: thaws::Thaws,
    pub(super) handover: handover::Handover,
}

impl Checkpoints {
    pub fn new(inherited: Vec<String>, records: Records) -> Checkpoints {
        Checkpoints {
            schedules: HashMap::new(),
            due: HashMap::new(),
            group: None,
            inherited,
            exits: HashMap::new(),
            restarts: Default::default(),
            space: Default::default(),
            thaws: thaws::Thaws::new(records.thaws),
            handover: handover::Handover::new(records.handover),
        }
    }

    /// Begins the series that the settings of a new or restarted process describe.
    pub fn reset(&mut self, process: &Process) {
        let (pid, settings) = (process.pid(), process.settings());
        let named = settings.checkpoint_file.as_deref().map(Series::named);
        let schedule = Schedule {
            series: named.unwrap_or_else(|| Series::of(pid.0)),
            failure: None,
            return_to: None,
            left: None,
            restart_on: None,
        };
        self.schedules.insert(pid, schedule);
        self.set_interval(pid, settings.checkpoint_interval);
    }

    pub fn forget(&mut self, pid: Pid) {
        self.schedules.remove(&pid);
        self.due.remove(&pid);
        self.thaws.remove(pid);
        self.handover.remove(pid);
    }

    /// Continues the series of the previous warden.
    pub fn take_over(&mut self, tree: &mut Tree) {
        for pid in tree.pids() {
            if let Some(process) = tree.get_mut(pid)
                && self.handover.restore(process)
            {
                self.reset(process);
            }
        }
    }

    fn set_due(&mut self, pid: Pid, due: Option<Instant>) {
        match due.filter(|_| self.schedules.contains_key(&pid)) {
            Some(due) => self.due.insert(pid, due),
            None => self.due.remove(&pid),
        };
    }

    fn update(&mut self, pid: Pid, change: impl FnOnce(&mut Schedule)) {
        self.schedules.entry(pid).and_modify(change);
    }

    /// An interval of 0 disables periodic checkpoints.
    pub fn set_interval(&mut self, pid: Pid, minutes: u32) {
        let due = (minutes > 0).then(|| Instant::now() + MINUTE * minutes);
        self.set_due(pid, due);
    }

    /// Begins a series under the name at address `at`.
    pub fn set_name(&mut self, process: &mut Process, at: u64) -> Response {
        let Some(name) = name_at(process.pid(), at) else {
            return Response::Error(EFAULT);
        };
        self.update(process.pid(), |it| it.series = Series::named(&name));
        let settings = process.settings_mut();
        (settings.checkpoint_file, settings.checkpoints) = (Some(name), 0);
        self.handover.update(process);
        Response::Value(0)
    }

    pub fn set_restart_node(&mut self, pid: Pid, node: Ipv4Addr) {
        self.update(pid, |it| it.restart_on = Some(node));
    }

    pub fn take_restart_node(&mut self, pid: Pid) -> Option<Ipv4Addr> {
        self.schedules.get_mut(&pid)?.restart_on.take()
    }

    /// The number of the checkpoint `back` steps before the next one.
    pub fn number(&self, process: &Process, back: u32) -> u32 {
        let settings = process.settings();
        let taken = settings.checkpoints.saturating_sub(back);
        let schedule = self.schedules.get(&process.pid());
        schedule.map_or(0, |it| it.series.number(taken, settings.checkpoint_limit))
    }

    pub fn failure(&self, pid: Pid) -> Option<String> {
        self.schedules.get(&pid)?.failure.clone()
    }

    pub fn deadlines(&self) -> impl Iterator<Item = (Pid, Instant)> {
        self.due.iter().map(|(pid, due)| (*pid, *due))
    }

    /// Schedules the next periodic checkpoint. Returns whether to take one now.
    pub fn on_due(&mut self, process: &Process, now: Instant) -> bool {
        let alive = process.is_alive();
        let busy = process.has_request() || self.is_gathering();
        let delay = match busy {
            true => RETRY,
            false => MINUTE * process.settings().checkpoint_interval,
        };
        // An exited process may stay in the table, and must not keep the event loop busy.
        self.set_due(process.pid(), alive.then(|| now + delay));
        alive && !busy
    }

    pub fn on_forced_return(&mut self, process: &Process) {
        self.update(process.pid(), |it| it.left = process.node());
    }

    /// A request begins. A process that returns only for a checkpoint goes back afterwards.
    pub fn on_request(&mut self, process: &Process, target: Target) {
        // It was not frozen for the earlier warden's checkpoint, and any freeze from now on has another cause.
        if matches!(target, Target::Freeze { .. } | Target::Gather)
            && process.frozen() == Frozen::No
            && self.thaws.stage(process.pid()) == Some(thaws::Stage::Inherited)
        {
            self.thaws.remove(process.pid());
        }
        let then = match target {
            Target::Save(then) => Some(then),
            Target::Gather => self.group.as_ref().map(Group::then),
            _ => None,
        };
        // A process that requests its own checkpoint has already returned to do so.
        let is_own =
            matches!(process.own_request(), Some(OwnRequest::Waiting { to, .. }) if to == target);
        self.update(process.pid(), |it| {
            let from = it.left.take().filter(|_| is_own).or(process.node());
            let continues = then == Some(After::GoesOn);
            it.return_to = from.or(it.return_to).filter(|_| continues);
        });
    }

    /// The request that sends a process back after its checkpoint.
    pub fn take_return(&mut self, process: &Process) -> Option<Request> {
        // It must first collect the result of its own request, which it can do only at home.
        if let Some(OwnRequest::Done { to, .. }) = process.own_request()
            && matches!(to, Target::Save(_))
        {
            return None;
        }
        let node = self.schedules.get_mut(&process.pid())?.return_to.take()?;
        process.is_home().then(|| Request::new(Target::Node(node)))
    }

    /// Describes the next checkpoint for a mover.
    pub fn describe(
        &self,
        process: &Process,
        then: After,
        storage: Option<&Storage>,
    ) -> Option<Saving> {
        let number = self.number(process, 0);
        let asked = match process.own_request() {
            Some(OwnRequest::Waiting {
                call,
                to: Target::Save(_),
            }) if !stub::is_inside(call.ip) => Some((call.pid, syscall_result(&call, number))),
            _ => None,
        };
        let mut settings = process.settings().clone();
        settings.checkpoints += 1;
        Some(Saving {
            file: self.schedules.get(&process.pid())?.series.file(number),
            then,
            asked,
            settings,
            inherited: self.inherited.clone(),
            private: storage.map(Storage::to_save),
        })
    }

    /// Records an exit in advance, because the process exits before its mover reports.
    pub fn on_mover_start(&mut self, pid: Pid, job: &Job) {
        if let Job::Save(_, saving) | Job::SaveTree(_, saving, _) = job
            && saving.then.exit_status().is_some()
        {
            self.exits.insert(pid, lineage(pid).collect());
        }
    }

    pub fn cancel_exit(&mut self, pid: Pid) {
        self.exits.remove(&pid);
    }

    /// Whether `child` or one of its descendants was terminated by `chkexit`. Clears the record.
    pub fn take_exit(&mut self, parent: Pid, child: Pid) -> bool {
        let before = self.exits.len();
        self.exits
            .retain(|_, pids| !pids.windows(2).any(|pair| pair == [child, parent]));
        self.exits.len() < before
    }

    /// Records why a checkpoint has failed, and warns if it was periodic.
    pub fn on_outcome(&mut self, tree: &Tree, pid: Pid, request: &Request, outcome: &Outcome) {
        let failure = match outcome {
            Outcome::Stayed(why) => Some(why.to_string()),
            _ => None,
        };
        match (request.to, tree.get(pid)) {
            (Target::Gather, _) => self.on_member_outcome(failure),
            // A program's own request is only postponed by another that is in progress.
            (Target::Save(_), Some(process)) if request.id.is_some() || !process.has_request() => {
                // The result of a request with an ID goes to mosd.
                let unreported = process.settings().checkpoint_interval > 0 && request.id.is_none();
                if unreported && let Some(why) = &failure {
                    notice::warn(pid.0, &format!("process {pid} was not checkpointed: {why}"));
                }
                self.update(pid, |it| it.failure = failure);
            }
            _ => {}
        }
    }
}

/// The result of the open(2) that requested checkpoint `number`, also after a restart.
pub fn syscall_result(notification: &Notification, number: u32) -> i64 {
    const MODE: u64 = 3;
    const READ_AND_WRITE: u64 = 2;
    let flags = match notification.nr as u64 {
        SYS_OPEN => notification.args[1],
        _ => notification.args[2],
    };
    match flags & MODE {
        READ_AND_WRITE => number.into(),
        _ => 0,
    }
}

/// Reads a string whose address was passed as the mode of open(2). The C library may truncate that
/// to 32 bits, so matching addresses are tried in all mappings, the heap first.
fn name_at(pid: Pid, at: u64) -> Option<String> {
    const HALF: u64 = 0xffff_ffff;
    let text = |at: u64| {
        let bytes = mem::read_string(pid.0, at, PATH_MAX).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        let is_name = !text.is_empty() && !text.chars().any(char::is_control);
        is_name.then_some(text)
    };
    if let Some(name) = text(at) {
        return Some(name);
    }
    let mut maps = procfs::maps(pid.0).ok()?;
    maps.retain(|map| map.read);
    maps.sort_by_key(|map| map.name != "[heap]");
    let halves = maps.iter().flat_map(|map| {
        let places = (map.start >> 32..=(map.end - 1) >> 32).map(|high| high << 32 | at & HALF);
        places.filter(|place| (map.start..map.end).contains(place))
    });
    halves.filter_map(text).next()
}
