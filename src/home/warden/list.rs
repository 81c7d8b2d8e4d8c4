//! Which processes belong to the tree, and what is known of each.

use std::net::Ipv4Addr;
use std::time::Instant;

use crate::config::{Hosts, Named, Paths, UserView};
use crate::home::bound;
use crate::home::interface::Settings;
use crate::home::mover::park;
use crate::home::warden::proc::{Onlookers, Proc, Saves};
use crate::home::warden::sessions::Inherited;
use crate::home::warden::state::{Mover, Warden};
use crate::home::warden::station::Station;
use crate::home::warden::survival::Survival;
use crate::image::{areas, attributes, check};
use crate::sys::{lent, process, procfs, unix};
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Frozen, Outcome, Place, ProcInfo, ToMosd, Weighed};

impl Warden {
    /// Adds a process; it inherits what its parent may pass on (manual, "recursive mosrun").
    pub fn add(&mut self, pid: i32, settings: &Settings) {
        let Ok(stat) = procfs::stat(pid) else { return };
        let proc = Proc {
            born: stat.start_time,
            settings: settings.clone(),
            place: Place::Home,
            stays: None,
            held_away: None,
            native: false,
            saw_more: false,
            moving: None,
            seized: false,
            next: None,
            ctl: None,
            frozen: park::why(pid),
            halted: false,
            asked: None,
            leases: Vec::new(),
            warned_at: 0,
            seen_home: false,
            signalled: settings.nmigs,
            returns: None,
            station: None,
            onlookers: Onlookers::default(),
            saves: Saves::of(pid, settings),
            survival: Survival::default(),
            attends: None,
        };
        self.procs.insert(pid, proc);
    }

    /// Makes sure that a process which was heard of is known.
    pub fn know(&mut self, pid: i32) {
        if self.alive(pid) {
            return;
        }
        // Its parent may be as new, and others before that: they pass on what they have inherited.
        let parent_of = |pid| procfs::stat(pid).map_or(0, |stat| stat.ppid);
        let mut chain = vec![pid, parent_of(pid)];
        while let Some(&eldest) = chain.last()
            && !self.procs.contains_key(&eldest)
        {
            if eldest <= 1 {
                // It is an orphan, or the child of one.
                chain.truncate(2);
                break;
            }
            chain.push(parent_of(eldest));
        }
        for pair in chain.windows(2).rev() {
            self.add_child(pair[0], pair[1]);
        }
    }

    fn add_child(&mut self, pid: i32, parent: i32) {
        let inherited = self.inherited_of(parent);
        self.add_heir(pid, inherited);
        let station = self.procs.get(&parent).and_then(|proc| proc.station);
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.station = station.map(|station| Station::new(station.node, 0, Instant::now()));
        }
        // Its host says so when it has lived for a while.
        let there = self.procs.get(&parent).map(|proc| proc.place);
        if let Some(place @ Place::Away(_)) = there
            && self.is_deputy(pid)
            && let Some(proc) = self.procs.get_mut(&pid)
        {
            proc.place = place;
        }
    }

    /// What children of a process inherit; of one of which nothing is known, what the first process began with.
    pub fn inherited_of(&self, pid: i32) -> Inherited {
        let of = |proc: &Proc| Inherited {
            settings: proc.settings.clone(),
            native: proc.native,
            saw_more: proc.saw_more,
        };
        let known = self.procs.get(&pid);
        known.map_or_else(|| self.sessions.first(), of)
    }

    /// Adds a process with what it inherits.
    pub fn add_heir(&mut self, pid: i32, inherited: Inherited) {
        self.add(pid, &inherited.settings.without_checkpoints());
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.native = inherited.native;
            proc.saw_more = inherited.saw_more;
            // These are its own; by them the words of its hosts are told from older ones.
            (proc.settings.nmigs, proc.signalled) = (0, 0);
        }
    }

    /// Whether a process that another node speaks of can be one of the tree: known, or under the tree's filter and of its user.
    pub fn is_ours(&self, pid: i32) -> bool {
        let user = unix::euid();
        self.alive(pid)
            || procfs::status(pid).is_ok_and(|status| {
                status.filters >= self.filters && (user == 0 || status.uid == user)
            })
    }

    /// Whether a known pid is still that process.
    pub fn alive(&self, pid: i32) -> bool {
        let Some(proc) = self.procs.get(&pid) else {
            return false;
        };
        match procfs::stat(pid) {
            Ok(stat) => stat.start_time == proc.born && !stat.is_over(),
            // Somebody has unmounted `/proc` under the warden.
            Err(_) => !process::sees_others() && process::exists(pid),
        }
    }

    /// Brings the list up to date.
    pub fn refresh(&mut self) {
        let dead: Vec<i32> = self
            .procs
            .keys()
            .copied()
            // What becomes of one that ends as it is saved its mover says.
            .filter(|pid| !self.alive(*pid) && !self.movers_of(*pid).any(Mover::is_at_it))
            .collect();
        self.find_orphans();
        let mut at = 0;
        let mut pids: Vec<i32> = self.procs.keys().copied().collect();
        while at < pids.len() {
            for child in procfs::children(pids[at]).unwrap_or_default() {
                if !self.procs.contains_key(&child) {
                    self.know(child);
                    pids.push(child);
                }
            }
            at += 1;
        }
        for pid in dead {
            let Some(proc) = self.procs.remove(&pid) else {
                continue;
            };
            for moving in proc.moving.iter().chain(&proc.next) {
                self.outcome(pid, moving, Outcome::Gone);
            }
        }
        self.forget_waiters();
        self.settle();
    }

    /// Why a process cannot move now.
    pub fn why_not(&self, pid: i32) -> Option<String> {
        let proc = self.procs.get(&pid)?;
        if let Some(progress) = self.progress(pid) {
            return Some(progress);
        }
        if let Some(first) = proc.attends {
            return Some(format!("it is waiting for process {first}"));
        }
        if proc.place != Place::Home {
            let held = proc.held_away.as_ref();
            let held = held.filter(|(ctl, _)| proc.ctl == Some(*ctl));
            let stopped = || proc.halted.then(|| "it is stopped".to_owned());
            return held.map(|(_, why)| why.clone()).or_else(stopped);
        }
        if self.is_held(pid) {
            // What there is to be seen of it is the mover's doing.
            return None;
        }
        if proc.frozen != Frozen::No {
            return Some("it is frozen".to_owned());
        }
        match areas::areas(pid) {
            Ok(areas) => lent::untraceable()
                .or_else(|| check::apparent(pid, &areas, self.filters))
                .or_else(|| self.traces(pid))
                .or_else(|| {
                    // What only a mover sees is known from the last one.
                    let known = proc.stays.clone();
                    known.filter(|why| attributes::keeps_home(why))
                }),
            Err(_) if !process::sees_others() => {
                Some("/proc is not mounted in its environment".to_owned())
            }
            Err(error) => check::unseen(&error).or_else(|| proc.stays.clone()),
        }
    }

    pub fn infos(&mut self) -> Vec<ProcInfo> {
        self.refresh();
        let pids: Vec<i32> = self.procs.keys().copied().collect();
        pids.into_iter().for_each(|pid| self.look_frozen(pid));
        let mut infos: Vec<ProcInfo> = self
            .procs
            .iter()
            .filter(|(_, proc)| !proc.native)
            .map(|(pid, proc)| self.info(*pid, proc))
            .collect();
        infos.sort_by_key(|info| info.pid);
        infos
    }

    /// The processes that run here, for the policy.
    pub fn weights(&mut self) -> Vec<Weighed> {
        self.refresh();
        let weighed = |pid: i32, proc: &Proc| Weighed {
            pid,
            home: None,
            movable: !proc.settings.locked && proc.moving.is_none() && !proc.onlookers.are_about(),
            needmem: proc.settings.needmem,
            decay: proc.settings.decay,
            cleared: proc.settings.cleared,
            count_calls: !proc.settings.cpujob,
            calls: 0,
            bytes: 0,
            frozen: proc.frozen,
            freezable: proc.settings.freezable && proc.moving.is_none(),
            needs: bound::portable(pid, &self.cpu).filter(|_| !proc.saw_more),
            whole: self.runs.as_ref().is_some_and(|runs| runs.is_whole(pid)),
        };
        let here = |proc: &Proc| proc.place == Place::Home && !proc.native;
        let procs = self.procs.iter().filter(|(_, proc)| here(proc));
        procs.map(|(pid, proc)| weighed(*pid, proc)).collect()
    }

    fn info(&self, pid: i32, proc: &Proc) -> ProcInfo {
        let moving = proc.moving.as_ref();
        let starting = moving.is_some_and(|moving| moving.start.is_some());
        let place = match proc.place {
            Place::Home if starting => Place::Starting,
            Place::Home if proc.moving.is_some() => Place::Leaving,
            // It only has a host.
            Place::Away(node) if node == self.me => Place::Home,
            place => place,
        };
        ProcInfo {
            pid,
            uid: procfs::status(pid).map_or_else(|_| unix::euid(), |status| status.uid),
            place,
            from: None,
            origpid: None,
            frozen: match proc.frozen {
                Frozen::No if !proc.settings.freezable => Frozen::NotApplicable,
                frozen => frozen,
            },
            nmigs: proc.settings.nmigs,
            stays: self.why_not(pid),
            locked: proc.settings.locked,
            cpu_away_ns: self.ledger.own(pid),
            returns: proc.returns.clone(),
            expected: self.runs.as_ref().and_then(|runs| runs.told(pid)),
            unsaved: proc.saves.failed.clone(),
        }
    }

    /// What the node of this number (or of an address as a number) calls itself.
    pub fn node_of(&self, number: u32) -> Option<Ipv4Addr> {
        let node = if number > 0xffff {
            Named::Address(Ipv4Addr::from(number))
        } else {
            Named::Number(number)
        };
        Some(Client::node(&Paths::from_env(), node)?.name)
    }

    /// Where a node is reached from here.
    pub fn address_of(&self, name: Ipv4Addr) -> Ipv4Addr {
        let node = Client::node(&Paths::from_env(), Named::Address(name));
        node.map_or(name, |node| node.address)
    }

    /// Whether both are the same node, whatever it is called.
    pub fn is_same(&self, one: Ipv4Addr, other: Ipv4Addr) -> bool {
        one == other || self.address_of(one) == self.address_of(other)
    }

    /// How programs are told of a node: by its number if it has one, otherwise by its address.
    pub fn told_of(&self, node: Ipv4Addr) -> u32 {
        let paths = Paths::from_env();
        let view = UserView::read(&paths.userview(), &Hosts::of(&paths));
        let number = |node| view.as_ref().ok().and_then(|view| view.number(node));
        number(node).unwrap_or_else(|| {
            let address = self.address_of(node);
            number(address).unwrap_or(address.into())
        })
    }

    /// Whether a node, as [`Warden::node_of`] takes it, is of this cluster.
    pub fn in_cluster(&self, number: u32) -> bool {
        let Some(node) = self.node_of(number) else {
            return false;
        };
        let asked = Client::connect(&Paths::from_env())
            .and_then(|mut client| client.ask(&ToMosd::Relation { node }));
        matches!(asked, Ok(FromMosd::Relation { partner: None, .. }))
    }
}
