//! Holds a new process at its fork or exec while its siblings might fill home's memory.
//!
//! It continues when one of them exits, starts a child or turns out to be small. If they all just keep
//! running, it is placed as a worker, before it has allocated anything. No history is needed. The
//! state is shared with the thread that receives notifications, so a process without siblings does
//! not wait for the event loop.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::process;
use crate::sys::seccomp::Notification;
use crate::wire::hints::Worker;

pub const ASSUMED_BYTES: u64 = (Worker::ASSUMED_MB as u64) << 20;
/// A process is no short command once it has computed or slept for this long.
const BRIEF: Duration = Duration::from_millis(50);
/// The same for one that has been waiting for a CPU or a disk.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// From this age, a process is assumed to grow to no more than twice its size.
const GROWN: Duration = Duration::from_secs(5);
/// How long the early end of a process says something about its siblings.
const RECENT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Siblings {
    Program(Vec<u8>),
    ChildrenOf(Pid),
}

/// A process that is blocked at its start.
#[derive(Clone, Copy)]
pub struct Start {
    pub pid: Pid,
    pub call: Notification,
    /// Its execve(2) concerns the warden for another reason too.
    pub needs_warden: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    /// The event loop has yet to get its notification.
    Notified {
        needs_warden: bool,
    },
    Held(Start),
    Running,
    Worker,
}

struct Member {
    siblings: Siblings,
    phase: Phase,
    since: Instant,
}

/// A childless sibling at home.
pub struct Occupant {
    pub age: Duration,
    pub cpu_time: Duration,
    pub is_asleep: bool,
    pub bytes: u64,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Continue,
    Wait,
    Place,
}

/// What is known of the siblings of a held process.
#[derive(Default)]
pub struct Group {
    /// Those that have started, their ages, and whether they have been placed as workers.
    pub members: Vec<(Pid, Duration, bool)>,
    /// One is on another node, or on its way there.
    pub is_spread: bool,
    /// One has just ended early.
    is_brief: bool,
}

impl Group {
    /// `free` is home's memory in bytes. This does no I/O.
    pub fn judge(&self, occupants: &[Occupant], free: u64, cpus: usize) -> Verdict {
        let expected = |it: &Occupant| match it.age < GROWN {
            true => it.bytes.max(ASSUMED_BYTES),
            false => 2 * it.bytes,
        };
        let growth: u64 = occupants.iter().map(|it| expected(it) - it.bytes).sum();
        let needed = occupants
            .iter()
            .map(expected)
            .max()
            .unwrap_or(u64::from(self.is_spread) * ASSUMED_BYTES);
        let is_lasting = |it: &Occupant| {
            it.age >= MAX_DELAY || it.age >= BRIEF && (it.is_asleep || it.cpu_time >= BRIEF)
        };
        if growth + needed <= free || self.is_brief && occupants.len() <= cpus {
            Verdict::Continue
        } else if occupants.iter().all(is_lasting) {
            Verdict::Place
        } else {
            Verdict::Wait
        }
    }
}

#[derive(Default)]
struct State {
    members: HashMap<Pid, Member>,
    /// When one of these siblings last ended early, and whether by exec.
    early_ends: HashMap<Siblings, (Instant, bool)>,
    /// The number of members at which those of all groups are checked for exits.
    prune_at: usize,
    poll_at: Option<Instant>,
}

impl State {
    fn prune(&mut self, siblings: &Siblings, now: Instant) {
        let is_full = self.members.len() >= self.prune_at;
        let has_exited = |pid: &Pid, it: &mut Member| {
            (is_full || it.siblings == *siblings) && !process::exists(pid.0)
        };
        self.early_ends.retain(|_, (at, _)| now < *at + RECENT);
        for (_, member) in self.members.extract_if(has_exited) {
            if now < member.since + BRIEF {
                self.early_ends
                    .entry(member.siblings)
                    .or_insert((now, false));
            }
        }
        if is_full {
            self.prune_at = 2 * self.members.len() + 16;
        }
    }
}

#[derive(Clone, Default)]
pub struct Slots(Arc<Mutex<State>>);

impl Slots {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call at each execve(2), before [`Slots::on_start`].
    pub fn on_exec(&self, pid: Pid) {
        let mut state = self.state();
        // The children of a wrapper script say nothing about those of its program.
        state.early_ends.remove(&Siblings::ChildrenOf(pid));
        if let Some(Member {
            siblings: siblings @ Siblings::ChildrenOf(_),
            ..
        }) = state.members.remove(&pid)
        {
            state.early_ends.insert(siblings, (Instant::now(), true));
        }
    }

    /// A helper stays at home, and does not grow like its siblings.
    pub fn on_helper(&self, pid: Pid) {
        self.state().members.remove(&pid);
    }

    /// Records a new process or program. Returns whether its syscall must go to [`Slots::hold`].
    pub fn on_start(&self, pid: Pid, siblings: Siblings, needs_warden: bool) -> bool {
        let (mut state, since) = (self.state(), Instant::now());
        state.members.remove(&pid);
        state.prune(&siblings, since);
        // The children of a shell are judged at their exec. But any program may have run a command
        // just before it forks its workers.
        let will_exec = state.early_ends.get(&siblings).is_some_and(|it| it.1);
        let mut others = state.members.values().filter(|it| it.siblings == siblings);
        let waits = others.nth(will_exec.into()).is_some();
        let phase = if waits {
            Phase::Notified { needs_warden }
        } else {
            Phase::Running
        };
        state.members.insert(
            pid,
            Member {
                siblings,
                phase,
                since,
            },
        );
        waits
    }

    /// Returns false if the process need not wait.
    pub fn hold(&self, pid: Pid, call: Notification) -> bool {
        let mut state = self.state();
        if let Some(member) = state.members.get_mut(&pid)
            && let Phase::Notified { needs_warden } = member.phase
        {
            member.phase = Phase::Held(Start {
                pid,
                call,
                needs_warden,
            });
            state.poll_at = Some(Instant::now());
            return true;
        }
        false
    }

    pub fn has(&self, pid: Pid) -> bool {
        self.state().members.contains_key(&pid)
    }

    pub fn is_held(&self, pid: Pid) -> bool {
        let is_held = |it: &Member| matches!(it.phase, Phase::Held(_) | Phase::Notified { .. });
        self.state().members.get(&pid).is_some_and(is_held)
    }

    pub fn has_workers(&self) -> bool {
        self.state()
            .members
            .values()
            .any(|it| matches!(it.phase, Phase::Worker))
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.state().poll_at
    }

    /// The held processes in order of arrival, if they are to be judged now.
    pub fn due(&self, now: Instant) -> Vec<(Pid, Siblings)> {
        let mut state = self.state();
        if state.poll_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        let mut held = Vec::from_iter(
            state
                .members
                .iter()
                .filter(|it| matches!(it.1.phase, Phase::Held(_))),
        );
        held.sort_by_key(|it| it.1.since);
        Vec::from_iter(held.iter().map(|(pid, it)| (**pid, it.siblings.clone())))
    }

    pub fn poll_again(&self) {
        self.state().poll_at = Some(Instant::now() + POLL_INTERVAL);
    }

    pub fn group(&self, siblings: &Siblings) -> Group {
        let (mut state, now) = (self.state(), Instant::now());
        state.prune(siblings, now);
        let all = state.members.iter().filter(|it| it.1.siblings == *siblings);
        let started = all.filter_map(|(pid, it)| match it.phase {
            Phase::Running => Some((*pid, now - it.since, false)),
            Phase::Worker => Some((*pid, now - it.since, true)),
            _ => None,
        });
        Group {
            members: started.collect(),
            is_spread: false,
            is_brief: state.early_ends.contains_key(siblings),
        }
    }

    /// Ends the wait of `pid`, if it is held.
    pub fn release(&self, pid: Pid) -> Option<Start> {
        let mut state = self.state();
        let member = state.members.get_mut(&pid)?;
        let Phase::Held(start) = member.phase else {
            return None;
        };
        (member.phase, member.since) = (Phase::Running, Instant::now());
        Some(start)
    }

    pub fn set_worker(&self, pid: Pid) {
        if let Some(Member {
            phase: phase @ Phase::Running,
            ..
        }) = self.state().members.get_mut(&pid)
        {
            *phase = Phase::Worker;
        }
    }
}

/// The parent of `tid`, if that is the first thread of a process that has not called exec.
pub fn forked_by(tid: Pid) -> Option<Pid> {
    const PF_FORKNOEXEC: u64 = 0x40;
    process::pidfd_open(tid.0).ok()?;
    let stat = std::fs::read_to_string(format!("/proc/{tid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let (parent, flags) = (
        fields.nth(1)?.parse().ok()?,
        fields.nth(4)?.parse::<u64>().ok()?,
    );
    (flags & PF_FORKNOEXEC != 0).then_some(Pid(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_helper_is_no_sibling_of_the_workers() {
        let (helper, worker) = (Pid(process::pid()), Pid(1));
        let (slots, siblings) = (Slots::default(), Siblings::ChildrenOf(Pid(2)));
        slots.on_start(helper, siblings.clone(), false);
        assert_eq!(slots.group(&siblings).members.len(), 1);
        slots.on_helper(helper);
        assert!(slots.group(&siblings).members.is_empty());
        assert!(!slots.on_start(worker, siblings, false));
    }

    #[test]
    fn an_earlier_command_does_not_let_a_pool_start_at_home() {
        let (parent, command) = (Pid(2), Pid(3));
        // Members must exist.
        let workers = [1, process::pid(), 0].map(Pid);
        for (was_wrapper, expected) in [(false, [false, false, true]), (true, [false, true, true])]
        {
            let (slots, siblings) = (Slots::default(), Siblings::ChildrenOf(parent));
            slots.on_start(command, siblings.clone(), false);
            slots.on_exec(command);
            if was_wrapper {
                slots.on_exec(parent);
            }
            let waits = workers.map(|it| slots.on_start(it, siblings.clone(), false));
            assert_eq!(waits, expected);
        }
    }

    #[test]
    fn a_process_is_placed_only_if_its_siblings_last_and_may_fill_home() {
        for (age_ms, cpu_ms, megabytes, free_mb, is_brief, expected) in [
            (1, 1, 1, 2000, false, Verdict::Continue),
            (1, 1, 1, 900, false, Verdict::Wait),
            (1, 1, 1, 900, true, Verdict::Continue),
            (200, 1, 1, 900, false, Verdict::Wait),
            (200, 100, 1, 900, false, Verdict::Place),
            (2000, 1, 1, 900, false, Verdict::Place),
            (9000, 100, 1, 900, false, Verdict::Continue),
            (9000, 100, 3000, 2000, false, Verdict::Place),
        ] {
            let [age, cpu_time] = [age_ms, cpu_ms].map(Duration::from_millis);
            let occupant = Occupant {
                age,
                cpu_time,
                is_asleep: false,
                bytes: megabytes << 20,
            };
            let group = Group {
                is_brief,
                ..Group::default()
            };
            assert_eq!(
                group.judge(&[occupant], free_mb << 20, 1),
                expected,
                "{age_ms} {megabytes}"
            );
        }
    }
}
