//! Processes that are saved together (`mosrun --tree`): all come home and stay there until one mover has them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::home::mover::{Job, Other, Saving, stubs};
use crate::home::warden::proc::Moving;
use crate::home::warden::state::{Gathering, Warden};
use crate::image::{Area, Kind, areas};
use crate::sys::{abi, procfs};
use crate::wire::control::{After, Outcome, Place, Target};
use crate::wire::refusal::Refusal;

/// In which all of them are to be at home.
const PATIENCE: Duration = Duration::from_secs(60);

impl Warden {
    /// Begins to carry out such an order to a process which is at home; its `moving` is the order.
    pub fn gather(&mut self, first: i32, then: After) {
        if let Some(gathering) = &self.gathering {
            if gathering.first == first {
                // The order was given again, as it had to wait.
                return self.call_together();
            }
            let why = "another checkpoint is in progress in its process tree".to_owned();
            return self.moved(first, Outcome::Stayed(Refusal::lasting(why)));
        }
        self.gathering = Some(Gathering {
            first,
            then,
            until: Instant::now() + PATIENCE,
            lacks: None,
            are_there: false,
        });
        self.call_together();
    }

    /// Calls home who is away, and has a mover begin as soon as nobody is.
    pub fn call_together(&mut self) {
        let Some(Gathering {
            first,
            then,
            until,
            are_there: false,
            ..
        }) = self.gathering
        else {
            return;
        };
        self.refresh();
        let others = self.saved_with(first);
        if let Some(pid) = others.iter().find(|pid| !self.mail_of(**pid).is_empty()) {
            let why = format!(
                "process {pid} has a mailbox or sends messages (see direct_communication(7))"
            );
            return self.froze(first, Outcome::Stayed(Refusal::lasting(why)));
        }
        for pid in &others {
            let ordered = |moving: &Moving| moving.to == Target::Gather;
            let called = self.procs.get(pid).is_none_or(|proc| {
                proc.native || proc.moving.iter().chain(&proc.next).any(ordered)
            });
            if !called {
                let patient = true;
                self.order(
                    *pid,
                    Moving {
                        patient,
                        ..Moving::new(None, Target::Gather)
                    },
                );
            }
        }
        if let Some(away) = others.iter().find(|pid| !self.stands_by(**pid)) {
            if Instant::now() >= until {
                let lacks = self.gathering.as_mut().and_then(|one| one.lacks.take());
                let why = lacks.unwrap_or_else(|| "it did not migrate home".to_owned());
                self.froze(
                    first,
                    Outcome::Stayed(Refusal::lasting(format!("process {away}: {why}"))),
                );
            }
            return;
        }
        if others
            .iter()
            .any(|pid| stubs::is_deputy(*pid).unwrap_or(false))
        {
            // It was made elsewhere, and its host has not said so yet.
            return;
        }
        let Some((job, mut saving)) = self.saving(first, then) else {
            return;
        };
        if let Err(why) = self.add_outside_pipes(first, &mut saving) {
            return self.froze(first, Outcome::Stayed(why));
        }
        let usual = saving.settings.without_checkpoints();
        let other = |pid: i32| Other {
            pid,
            settings: self
                .procs
                .get(&pid)
                .map(|proc| proc.settings.clone())
                .filter(|own| *own != usual),
        };
        let others = others.into_iter().map(other).collect();
        if let Some(gathering) = &mut self.gathering {
            gathering.are_there = true;
        }
        self.start_freezer(first, &Job::SaveTree(job, saving, others));
    }

    /// Whether a process is at home, and does not leave; or has ended.
    fn stands_by(&self, pid: i32) -> bool {
        let Some(proc) = self.procs.get(&pid).filter(|_| self.alive(pid)) else {
            return true;
        };
        let ordered = proc
            .moving
            .as_ref()
            .is_some_and(|moving| moving.to == Target::Gather);
        proc.place == Place::Home && !self.is_held(pid) && (ordered || proc.native)
    }

    /// All that a process has made; those whose parents have ended are known by the tree alone, and belong to its first process.
    fn saved_with(&self, first: i32) -> Vec<i32> {
        let attended = self.procs.get(&self.root).and_then(|proc| proc.attends);
        let attends = |pid: &i32| {
            self.procs
                .get(pid)
                .is_some_and(|proc| proc.attends.is_some())
        };
        if first == self.root || attended == Some(first) {
            let all = self.procs.keys().copied();
            return all.filter(|pid| *pid != first && !attends(pid)).collect();
        }
        let (mut found, mut at) = (vec![first], 0);
        while let Some(pid) = found.get(at) {
            found.extend(procfs::children(*pid).unwrap_or_default());
            at += 1;
        }
        found.retain(|pid| *pid != first && self.procs.contains_key(pid));
        found
    }

    /// Handles pipes and sockets that `first` shares with processes of the job that are not saved
    /// with it. Its standard streams are replaced on restart, like those inherited from mosrun.
    ///
    /// # Errors
    ///
    /// If there is another such pipe: it would read as end-of-file after a restart.
    pub(super) fn add_outside_pipes(
        &mut self,
        first: i32,
        saving: &mut Saving,
    ) -> Result<(), Refusal> {
        if first == self.meant(self.root) {
            return Ok(());
        }
        self.refresh();
        let saved = self.saved_with(first);
        let fds = |pid: i32| procfs::fds(pid).unwrap_or_default().into_iter();
        let others = self
            .procs
            .keys()
            .filter(|pid| **pid != first && !saved.contains(pid));
        let outside: BTreeMap<String, i32> = others
            .flat_map(|pid| fds(*pid).map(|(_, name)| (name, *pid)))
            .collect();
        for (fd, name) in fds(first) {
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

    /// Whether `pid` has descendants or shared memory, which only a tree checkpoint stores.
    /// The mover checks for children again, and for pipes and sockets.
    pub fn needs_tree_format(&mut self, pid: i32) -> bool {
        if self.private.is_some() {
            return false;
        }
        self.refresh();
        if self.saved_with(pid).into_iter().any(|pid| self.alive(pid)) {
            return true;
        }
        let is_shared = |area: &Area| {
            area.kind == Kind::Common || area.shared && u64::from(area.prot) & abi::PROT_WRITE != 0
        };
        // Any other process could be sharing its memory with its parent.
        pid == self.meant(self.root)
            && areas::areas(pid).is_ok_and(|areas| areas.iter().any(is_shared))
    }

    /// An order to come home was not obeyed.
    pub fn has_not_come(&mut self, moving: &Moving, outcome: &Outcome) {
        if let (Target::Gather, Outcome::Stayed(why), Some(gathering)) =
            (moving.to, outcome, &mut self.gathering)
        {
            gathering.lacks = Some(why.to_string());
        }
    }

    /// They have been saved, or have not.
    pub fn scatter(&mut self, first: i32) {
        if self.gathering.take_if(|one| one.first == first).is_none() {
            return;
        }
        let pids: Vec<i32> = self.procs.keys().copied().collect();
        for pid in pids {
            let Some(proc) = self.procs.get_mut(&pid) else {
                continue;
            };
            let gathers = |moving: &mut Moving| moving.to == Target::Gather;
            proc.next.take_if(gathers);
            if proc.moving.take_if(gathers).is_some() {
                proc.seized = false;
                self.release_held(pid);
                self.wake_waiter(pid);
                self.let_return(pid);
                self.order_next(pid);
            }
        }
    }

    /// The process that is meant by the number of this one: a mosrun stands for the program that it has had go on.
    pub fn meant(&self, pid: i32) -> i32 {
        let attended = self.procs.get(&pid).and_then(|proc| proc.attends);
        attended.unwrap_or(pid)
    }
}
