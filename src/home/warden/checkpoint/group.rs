//! Checkpoints of a process tree. All members return home or are frozen, and stay so until one mover has them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::home::mover::inject::stubs;
use crate::home::mover::{Job, Other, OutJob, Saving};
use crate::home::warden::checkpoint::Checkpoints;
use crate::home::warden::checkpoint::thaws::Stage;
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::{Process, Tree, children_of};
use crate::image::format::areas;
use crate::image::{Area, Kind};
use crate::sys::ids::Pid;
use crate::sys::{abi, procfs};
use crate::wire::control::{After, Frozen, Target};
use crate::wire::refusal::Refusal;

const GATHER_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Group {
    leader: Pid,
    then: After,
    deadline: Instant,
    /// Why a member has not returned.
    obstacle: Option<String>,
    has_mover: bool,
}

impl Group {
    pub(super) fn then(&self) -> After {
        self.then
    }
}

impl Checkpoints {
    pub fn is_gathering(&self) -> bool {
        self.group.is_some()
    }

    /// Returns false if another process leads a checkpoint. A repeated request changes nothing.
    pub fn begin_group(&mut self, leader: Pid, then: After) -> bool {
        let group = self.group.get_or_insert_with(|| Group {
            leader,
            then,
            deadline: Instant::now() + GATHER_TIMEOUT,
            obstacle: None,
            has_mover: false,
        });
        group.leader == leader
    }

    /// The leader and final action of a group that has no mover yet.
    pub fn waiting_group(&self) -> Option<(Pid, After)> {
        let group = self.group.as_ref().filter(|group| !group.has_mover)?;
        Some((group.leader, group.then))
    }

    pub(crate) fn leads_group(&self, pid: Pid) -> bool {
        self.group.as_ref().is_some_and(|it| it.leader == pid)
    }

    /// Returns whether `leader` had a group.
    pub fn end_group(&mut self, leader: Pid) -> bool {
        self.group.take_if(|group| group.leader == leader).is_some()
    }

    /// A stopped process could not be thawed. A member is frozen at most once for each checkpoint.
    pub fn may_freeze_member(&self, pid: Pid) -> bool {
        self.group
            .as_ref()
            .is_some_and(|it| it.then != After::Stops)
            && self.thaws.stage(pid).is_none()
    }

    /// The others get more time, and this one goes back only when it is thawed.
    pub fn on_member_frozen(&mut self, pid: Pid) {
        self.thaws.set_stage(pid, Stage::Waiting);
        self.update(pid, |it| it.return_to = None);
        if let Some(group) = &mut self.group {
            group.deadline = Instant::now() + GATHER_TIMEOUT;
        }
    }

    pub(super) fn on_member_outcome(&mut self, failure: Option<String>) {
        if let Some(group) = &mut self.group {
            group.obstacle = failure.or(group.obstacle.take());
        }
    }

    /// Whether all members are held at home or have exited. Fails after the deadline.
    pub fn is_gathered(
        &mut self,
        members: &[Pid],
        tree: &Tree,
        movers: &Movers,
    ) -> Result<bool, Refusal> {
        let is_ready = |process: &Process| {
            let stays = process.target() == Some(Target::Gather) || process.is_native();
            !process.is_alive() || process.is_home() && !movers.holds(process.pid()) && stays
        };
        let missing = members
            .iter()
            .find(|pid| tree.is(**pid, |it| !is_ready(it)));
        match (missing, &mut self.group) {
            (Some(pid), Some(group)) if Instant::now() >= group.deadline => {
                let why = group.obstacle.take();
                let why = why.as_deref().unwrap_or("it did not migrate home");
                Err(Refusal::lasting(format!("process {pid}: {why}")))
            }
            (Some(_), _) => Ok(false),
            // The host of a remotely forked member may not have reported yet.
            (None, _) => Ok(members.iter().all(|pid| {
                tree.is(*pid, |it| it.frozen() != Frozen::No)
                    || !stubs::is_deputy(pid.0).unwrap_or(false)
            })),
        }
    }

    /// Returns the job for the group's mover.
    pub fn group_job(&mut self, tree: &Tree, members: &[Pid], job: OutJob, saving: Saving) -> Job {
        let usual = saving.settings.without_checkpoints();
        let other = |pid: &Pid| {
            let own = tree.get(*pid).map(Process::settings);
            Other {
                pid: pid.0,
                settings: own.filter(|own| **own != usual).cloned(),
            }
        };
        if let Some(group) = &mut self.group {
            group.has_mover = true;
        }
        Job::SaveTree(job, saving, members.iter().map(other).collect())
    }

    /// Handles pipes and sockets that `leader` shares with processes of the job that are not saved.
    /// Its standard streams are replaced on restart, like those inherited from mosrun. Any other such
    /// pipe is refused, because it would read as end-of-file.
    pub fn add_outside_pipes(tree: &Tree, leader: Pid, saving: &mut Saving) -> Result<(), Refusal> {
        let saved = members(tree, leader);
        let fds = |pid: Pid| procfs::fds(pid.0).unwrap_or_default().into_iter();
        let outside: HashMap<String, Pid> = tree
            .iter()
            .map(Process::pid)
            .filter(|pid| *pid != leader && !saved.contains(pid))
            .flat_map(|pid| fds(pid).map(move |(_, name)| (name, pid)))
            .collect();
        for (fd, name) in fds(leader) {
            let is_pipe = name.starts_with("pipe:");
            match outside.get(&name) {
                _ if saving.inherited.contains(&name) => {}
                _ if fd <= 2 && name.starts_with("socket:") => saving.inherited.push(name),
                Some(_) if is_pipe && fd <= 2 => saving.inherited.push(name),
                Some(other) if is_pipe => {
                    return Err(Refusal::lasting(format!(
                        "descriptor {fd} is a pipe to process {other}; checkpoint the whole job instead"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The descendants of `leader`. Orphans belong to the job's first process.
pub fn members(tree: &Tree, leader: Pid) -> Vec<Pid> {
    let root = tree.job().root;
    if leader == root || leader == tree.resolve(root) {
        let is_member = |it: &&Process| it.pid() != leader && it.proxy_for().is_none();
        return tree.iter().filter(is_member).map(Process::pid).collect();
    }
    let (mut found, mut at) = (vec![leader], 0);
    while let Some(&pid) = found.get(at) {
        found.extend(children_of(pid));
        at += 1;
    }
    found.retain(|pid| *pid != leader && tree.contains(*pid));
    found
}

/// Whether `pid` has descendants or shared memory, which only a tree checkpoint stores.
/// The mover checks for children again, and for pipes and sockets.
pub fn needs_group(tree: &Tree, pid: Pid) -> bool {
    if members(tree, pid).into_iter().any(|pid| tree.is_alive(pid)) {
        return true;
    }
    let is_shared = |area: &Area| {
        area.kind == Kind::Common || area.shared && u64::from(area.prot) & abi::PROT_WRITE != 0
    };
    // Any other process could be sharing its memory with its parent.
    pid == tree.resolve(tree.job().root)
        && areas::areas(pid.0).is_ok_and(|areas| areas.iter().any(is_shared))
}
