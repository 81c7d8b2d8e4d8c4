//! Checkpoints of the tree's processes: ordered, asked for by themselves, or due (manual, mosrun(1)).

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::home::checkpoint::saved::notice;
use crate::home::checkpoint::saved::series::Series;
use crate::home::interface::Settings;
use crate::home::mover::{Job, OutJob, Saving};
use crate::home::warden::proc::{Moving, OwnRequest, Proc, Saves};
use crate::home::warden::state::Warden;
use crate::sys::abi::{EFAULT, SYS_OPEN};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, procfs};
use crate::wire::control::{After, Outcome, Place, Target};

const MINUTE: Duration = Duration::from_secs(60);
/// How soon one that is due is asked for again that could not be taken.
const AGAIN: Duration = Duration::from_secs(5);
const LONGEST_PATH: usize = 4096;

impl Saves {
    pub fn of(pid: i32, settings: &Settings) -> Saves {
        let named = settings.checkpoint_file.as_deref().map(Series::named);
        let mut saves = Saves {
            series: named.unwrap_or_else(|| Series::of(pid)),
            due: None,
            failed: None,
            from: None,
            left: None,
            then_at: None,
        };
        saves.every(settings.checkpoint_interval);
        saves
    }

    /// They are due so often from now on; 0: never.
    pub fn every(&mut self, minutes: u32) {
        self.due = (minutes > 0).then(|| Instant::now() + MINUTE * minutes);
    }
}

impl Warden {
    /// Starts a mover that takes a checkpoint of a process which is at home; its `moving` is the order.
    pub fn save(&mut self, pid: i32, then: After) {
        if let Some((job, mut saving)) = self.saving(pid, then) {
            if let Err(why) = self.add_outside_pipes(pid, &mut saving) {
                return self.moved(pid, Outcome::Stayed(why));
            }
            self.start_freezer(pid, &Job::Save(job, saving));
        }
    }

    /// An order is about to be carried out. Who comes home only to be saved, and then runs on, goes back afterwards.
    pub fn note_way_back(&mut self, pid: i32, to: Target) {
        let then = match to {
            Target::Save(then) => Some(then),
            Target::Gather => self.gathering.as_ref().map(|gathering| gathering.then),
            _ => None,
        };
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        // A process that requests its own checkpoint has already come home to do so.
        let is_own =
            matches!(proc.asked, Some(OwnRequest::Waiting { to: asked, .. }) if asked == to);
        let left = proc.saves.left.take().filter(|_| is_own);
        match left.unwrap_or(proc.place) {
            _ if then != Some(After::GoesOn) => proc.saves.from = None,
            Place::Away(node) => proc.saves.from = Some(node),
            _ => {}
        }
    }

    /// What a mover must know that takes one of it.
    pub fn saving(&self, pid: i32, then: After) -> Option<(OutJob, Saving)> {
        let number = self.next_save(pid);
        let (job, proc) = (self.out_job(pid, self.me, None)?, self.procs.get(&pid)?);
        let asked = match &proc.asked {
            Some(OwnRequest::Waiting {
                notification,
                home: true,
                to: Target::Save(_),
            }) => Some((notification.pid, answer(notification, number))),
            _ => None,
        };
        let settings = Settings {
            checkpoints: proc.settings.checkpoints + 1,
            ..proc.settings.clone()
        };
        let saving = Saving {
            file: proc.saves.series.file(number),
            then,
            asked,
            settings,
            inherited: self.inherited.clone(),
            private: self.private.as_ref().map(|storage| storage.to_save()),
        };
        Some((job, saving))
    }

    /// The number of the next one.
    pub fn next_save(&self, pid: i32) -> u32 {
        self.number_of(pid, 0)
    }

    /// That of the last one.
    pub fn last_save(&self, pid: i32) -> u32 {
        self.number_of(pid, 1)
    }

    /// The number of one of which so many of those that were taken are later.
    fn number_of(&self, pid: i32, later: u32) -> u32 {
        let number = |proc: &Proc| {
            let settings = &proc.settings;
            let taken = settings.checkpoints.saturating_sub(later);
            proc.saves.series.number(taken, settings.checkpoint_limit)
        };
        self.procs.get(&pid).map_or(0, number)
    }

    /// What was ordered is over: if that was a checkpoint, the next one has another number.
    pub fn has_saved(&mut self, pid: i32, outcome: &Outcome) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        let ordered = proc.moving.as_ref().map(|moving| moving.to);
        if outcome.is_done() && matches!(ordered, Some(Target::Save(_))) {
            proc.settings.checkpoints += 1;
        }
    }

    /// Notes why one that was ordered could not be taken, and warns if it was periodic.
    pub fn note_failure(&mut self, pid: i32, moving: &Moving, outcome: &Outcome) {
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        // A program's own request is only postponed by another that is in progress.
        let postponed = moving.id.is_none() && proc.moving.is_some();
        if matches!(moving.to, Target::Save(_)) && !postponed {
            proc.saves.failed = match outcome {
                Outcome::Stayed(why) => Some(why.to_string()),
                _ => None,
            };
            // The result of a request with an ID goes to mosd.
            let periodic = proc.settings.checkpoint_interval > 0;
            let unreported = periodic && moving.id.is_none();
            if unreported && let Some(why) = &proc.saves.failed {
                notice::warn(pid, &format!("process {pid} was not checkpointed: {why}"));
            }
        }
    }

    /// A program names its checkpoints.
    pub fn name_saves(&mut self, pid: i32, at: u64) -> Response {
        let (Some(name), Some(proc)) = (name_at(pid, at), self.procs.get_mut(&pid)) else {
            return Response::Error(EFAULT);
        };
        proc.saves.series = Series::named(&name);
        (proc.settings.checkpoint_file, proc.settings.checkpoints) = (Some(name), 0);
        Response::Value(0)
    }

    /// mosrun is to become what a checkpoint holds; it waits for that.
    pub fn restart(&mut self, pid: i32, file: i32, answer: i32) -> Response {
        let job = Job::Restart { pid, file, answer };
        if let Err(error) = self.start_mover(pid, &job, None, None) {
            return Response::Error(error.raw_os_error().unwrap_or(EFAULT));
        }
        let proc = self.procs.get_mut(&pid);
        if let Some(node) = proc.and_then(|proc| proc.saves.then_at.take()) {
            // It waits for that mover.
            self.order(pid, Moving::new(None, Target::Node(node)));
        }
        Response::Value(0)
    }

    /// A mover has it become that program, with these settings: orders wait for its end.
    pub fn becomes(&mut self, mover: u64, pid: i32, settings: Settings) {
        self.know(pid);
        if let Some(mover) = self.movers.get_mut(&mover).filter(|it| it.pid != pid) {
            mover.others.push(pid);
        }
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.saves = Saves::of(pid, &settings);
            // By their number the moves of this process are told apart.
            let nmigs = proc.settings.nmigs;
            proc.settings = Settings { nmigs, ..settings };
        }
    }

    /// A mosrun has what it was told to have go on in a process of its own, `first`.
    pub fn attends(&mut self, pid: i32, first: i32) {
        self.know(pid);
        let Some(proc) = self.procs.get_mut(&pid) else {
            return;
        };
        (proc.attends, proc.settings.locked) = (Some(first), true);
        // What it was told to do waits for that.
        for moving in [proc.moving.take(), proc.next.take()].into_iter().flatten() {
            self.know(first);
            self.order(first, moving);
        }
    }

    pub fn restart_at(&mut self, pid: i32, node: Ipv4Addr) -> Response {
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.saves.then_at = Some(node);
        }
        Response::Value(0)
    }

    /// When the next one is due, or a process is to come home to survive.
    pub fn order_due_at(&self) -> Option<Instant> {
        let due = |proc: &Proc| [proc.saves.due, proc.survival.due];
        self.procs.values().flat_map(due).flatten().min()
    }

    /// The processes for which it is time, by what `due` says of each.
    pub fn those_due(&self, now: Instant, due: impl Fn(&Proc) -> Option<Instant>) -> Vec<i32> {
        let is_due = |proc: &Proc| due(proc).is_some_and(|due| due <= now);
        let procs = self.procs.iter().filter(|(_, proc)| is_due(proc));
        procs.map(|(pid, _)| *pid).collect()
    }

    pub fn save_those_due(&mut self, now: Instant) {
        for pid in self.those_due(now, |proc| proc.saves.due) {
            let (alive, gathers) = (self.alive(pid), self.gathering.is_some());
            let Some(proc) = self.procs.get_mut(&pid) else {
                continue;
            };
            let busy = proc.moving.is_some() || gathers;
            let next = match busy {
                true => AGAIN,
                false => MINUTE * proc.settings.checkpoint_interval,
            };
            // One that has ended may be listed for long: the loop would not rest if it stayed due.
            proc.saves.due = alive.then(|| now + next);
            if alive && !busy {
                self.order(pid, Moving::new(None, Target::Save(After::GoesOn)));
            }
        }
    }
}

/// What a program is told of a checkpoint that it has asked for, there as well.
pub fn answer(notification: &Notification, number: u32) -> i64 {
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

/// The text at an address that a program has passed as the third argument of `open`. C libraries take that for an `int`, so it may be the lower half
/// only: then it is where the process has memory at such an address, on its heap if it can be.
fn name_at(pid: i32, at: u64) -> Option<String> {
    const HALF: u64 = 0xffff_ffff;
    let text = |at: u64| {
        let bytes = mem::read_string(pid, at, LONGEST_PATH).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        let is_name = !text.is_empty() && !text.chars().any(char::is_control);
        is_name.then_some(text)
    };
    if let Some(name) = text(at) {
        return Some(name);
    }
    let mut maps = procfs::maps(pid).ok()?;
    maps.retain(|map| map.read);
    maps.sort_by_key(|map| map.name != "[heap]");
    let halves = maps.iter().flat_map(|map| {
        let places = (map.start >> 32..=(map.end - 1) >> 32).map(|high| high << 32 | at & HALF);
        places.filter(|place| (map.start..map.end).contains(place))
    });
    halves.filter_map(text).next()
}
