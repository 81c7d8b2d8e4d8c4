//! Admits returning processes as far as home has the memory, and makes room for those that wait.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::memory::Displace;
use crate::config;
use crate::home::warden::Warden;
use crate::home::warden::link::nodes;
use crate::home::warden::memory::{
    Decision, Demand, Offer, Regrowth, Room, Shortage, Urgency, private_bytes,
};
use crate::home::warden::outage::tell_user;
use crate::home::warden::summary;
use crate::home::warden::tree::{Process, Request, children_of, lineage};
use crate::image::format::error::ImageError;
use crate::sys::ids::Pid;
use crate::sys::{abi, procfs, room, unix};
use crate::wire::control::{Frozen, Outcome, Target};
use crate::wire::events::{Change, Event};
use crate::wire::frame::write_frame;
use crate::wire::hints;
use crate::wire::node::Verdict;
use crate::wire::offer::ReturnTerms;
use crate::wire::refuge::{self, Nodes};

/// Less memory is worth neither a measurement nor a migration. The mover checks in any case.
pub(super) const SMALL: u64 = 8 << 20;
/// The cause of the loss of a process that cannot return.
pub(super) const NO_ROOM: &str = "it had to return home, which lacks the memory";
/// The start of that cause if its return keeps failing.
pub(super) const RETURN_FAILS: &str = "it had to return home, which keeps failing";

pub(super) fn resident(pid: Pid) -> u64 {
    procfs::own_bytes(pid.0).unwrap_or(0)
}

pub(super) fn is_running(pid: Pid) -> bool {
    procfs::stat(pid.0).is_ok_and(|it| matches!(it.state, b'R' | b'D'))
}

fn describe(needed: u64, room: Room) -> String {
    let [needed, free, limit] = [needed, room.free, room.limit].map(|it| it >> 20);
    let what = match needed {
        0 => "more memory".to_owned(),
        _ => format!("{needed} MB of memory"),
    };
    format!("it needs {what} at home, where {free} of {limit} MB are free")
}

impl Warden {
    /// A host offers to send `pid` home.
    pub(crate) fn on_return_offer(
        &mut self,
        pid: Pid,
        terms: Option<ReturnTerms>,
        is_evicted: bool,
        connection: TcpStream,
    ) {
        let received_at = Instant::now();
        let demand = self.demand(pid, terms, is_evicted, received_at);
        self.answer_offer(
            Offer {
                pid,
                demand,
                connection,
                received_at,
            },
            received_at,
        );
    }

    pub(crate) fn answer_offer(&mut self, offer: Offer, now: Instant) {
        let (pid, demand) = (offer.pid, offer.demand);
        if !self.tree.is_alive(pid) {
            return;
        }
        self.plan_freeze(&offer);
        if let Some(why) = self.reason_to_freeze(&offer, now) {
            self.freeze_guest(offer, why);
        } else if let Err(why) = self.find_room(pid, demand, now) {
            if let Some(mut offer) = self.returns.hold(offer, now) {
                let why = format!("{}: {why}", ImageError::HomeOutOfMemory);
                // Otherwise the host sees the connection end.
                let _ = write_frame(&mut offer.connection, &Verdict::Refuse(why));
            }
        } else {
            self.returns.on_admitted(pid, demand);
            self.accept_return(pid, offer.connection.into());
        }
    }

    fn demand(
        &mut self,
        pid: Pid,
        terms: Option<ReturnTerms>,
        is_evicted: bool,
        now: Instant,
    ) -> Demand {
        let is_forced = terms.map_or(self.returns.has_failed(pid), |it| it.is_forced);
        let request = self.tree.get(pid).and_then(Process::request);
        let is_ordered = self.returns.is_ordered(pid, now);
        let is_recall = |it: Request| it.id.is_some_and(|id| id & hints::RECALL != 0);
        let urgency = match request {
            _ if is_evicted => Urgency::Evicted,
            _ if is_forced || self.leases.has_writer(pid) => Urgency::Required,
            Some(it) if is_recall(it) && !is_ordered => Urgency::Recalled,
            // The host of an earlier release states no peak, and may not answer a recall.
            None if self.holds.has(pid, now) && terms.is_some_and(|it| it.peak > 0) => {
                Urgency::Preferred
            }
            _ => Urgency::Optional,
        };
        let size = terms.map_or(0, |it| it.bytes);
        if size > 0 && self.tree.contains(pid) {
            // It may have had its peak before it left.
            let stated = terms.map_or(0, |it| it.peak);
            self.returns.on_peak(pid, stated.max(room::peak(pid.0)));
        }
        let has_siblings = || {
            let parent = procfs::stat(pid.0).map(|it| Pid(it.ppid));
            parent.is_ok_and(|it| self.tree.contains(it) && children_of(it).nth(1).is_some())
        };
        let counts_peak = match urgency {
            Urgency::Required => false,
            Urgency::Optional => request.is_none(),
            Urgency::Recalled | Urgency::Preferred => true,
            // Its node may be shutting down, and only a worker is likely to repeat its peak.
            Urgency::Evicted => {
                !is_ordered && (!self.returns.has_waited_long(pid, now) || has_siblings())
            }
        };
        let peak = if counts_peak && size > 0 {
            self.returns.peak(pid)
        } else {
            0
        };
        Demand {
            size,
            peak,
            urgency,
        }
    }

    fn find_room(&mut self, pid: Pid, demand: Demand, now: Instant) -> Result<(), String> {
        if demand.urgency == Urgency::Optional && self.might_fill_home(pid, demand.size) {
            return Err("another worker might fill it".to_owned());
        }
        if demand.urgency == Urgency::Optional && self.would_leave_again(pid, demand, now) {
            return Err("workers have had to leave it".to_owned());
        }
        let needed = demand.needed(resident(pid));
        let is_paused = demand.urgency != Urgency::Optional && self.returns.is_paused(pid, now);
        if needed < SMALL && !self.returns.has_failed(pid) {
            return Ok(());
        }
        let whose = self.returns.regrowth(pid, demand.urgency, now);
        // A worker may free or allocate its memory between the two measurements.
        let before = self.regrowth(whose);
        let arriving = self.promised_bytes(pid);
        let mut room = self.memory.room(&self.tree, pid);
        let promised = arriving.saturating_add(before.max(self.regrowth(whose)));
        let fits = |needed: u64, room: Room| {
            !is_paused && needed.saturating_add(promised) <= room.free + room.swap
        };
        if fits(needed, room) {
            return Ok(());
        }
        room.free = room.free.saturating_sub(promised);
        let text = describe(needed, room);
        if demand.urgency.can_stay() {
            self.on_stay(pid, demand, &text, now);
            return Err(text);
        }
        if !self.returns.on_shortage((pid, demand), text.clone(), now) {
            return Err(text);
        }
        self.refresh_active();
        let ancestors = Vec::from_iter(lineage(pid));
        let others = self
            .tree
            .pids()
            .into_iter()
            .filter(|it| !ancestors.contains(it));
        let shortage = Shortage {
            needed,
            room,
            releasable: self.memory.used_by(&self.tree, others) + self.journals.bytes() + before,
            remote_time: (self.tree.iter())
                .map(|it| Duration::from_nanos(self.cpu_times.remote_ns(it.pid())))
                .sum(),
            is_busy: promised > 0 || nodes::own_load().is_some_and(|it| it.running() >= 50),
        };
        let timeout = config::outage::timeout_for_room();
        let at_present = Demand { peak: 0, ..demand }.needed(resident(pid));
        match self.returns.review((pid, demand), &shortage, timeout, now) {
            // The node's share may not be enforced at all, and a peak may not recur.
            Decision::GiveUp if fits(at_present, Room::of(pid)) => {
                let what = "exceeds the job's memory to return home";
                self.report_shortage(pid, demand, what, &text);
                return Ok(());
            }
            Decision::GiveUp => {
                self.report_shortage(pid, demand, "cannot return home", &text);
                self.summarize(|it| it.memory.on_kill(summary::Shortage::Home));
                self.abandon_return(pid, NO_ROOM);
            }
            Decision::Report => self.report_shortage(pid, demand, "waits to return home", &text),
            Decision::Wait => {
                if demand.urgency == Urgency::Evicted && self.send_onward(pid, demand) {
                    return Err(text);
                }
                self.send_hosts(self.home_copies.reclaim_all(&self.tree));
                if needed <= room.free + room.swap + shortage.releasable {
                    self.discard_journals();
                    self.displace_one(Displace::Any, now);
                }
            }
        }
        Err(text)
    }

    /// A process continues on its node, because it does not fit.
    fn on_stay(&mut self, pid: Pid, demand: Demand, text: &str, now: Instant) {
        self.summarize(|it| it.note("a process stayed remote for lack of memory at home".into()));
        if demand.urgency != Urgency::Optional {
            self.returns
                .on_shortage((pid, demand), text.to_owned(), now);
        }
        if demand.urgency == Urgency::Preferred && self.returns.may_report(now) {
            self.report_shortage(pid, demand, "runs slowly until it can return home", text);
        }
    }

    /// How far a process at home is below its peak size on any node.
    pub(super) fn below_peak(&self, pid: Pid) -> u64 {
        let remote = self.returns.peak(pid).saturating_sub(resident(pid));
        room::below_peak(pid.0).max(remote)
    }

    /// What the workers at home have freed, and may allocate again for their next tasks.
    pub(super) fn regrowth(&self, whose: Regrowth) -> u64 {
        let now = Instant::now();
        let counts = |pid| match whose {
            Regrowth::All => true,
            Regrowth::Running => is_running(pid) || self.returns.has_just_returned(pid, now),
            Regrowth::Nobody => false,
        };
        let local = self
            .tree
            .iter()
            .filter(|it| it.is_home() && it.frozen() == Frozen::No)
            .map(Process::pid);
        let workers = local.filter(|pid| counts(*pid) && children_of(*pid).next().is_none());
        workers
            .map(|it| self.below_peak(it))
            .filter(|it| *it >= SMALL)
            .sum()
    }

    /// Whether a process that could also stay may count on returning.
    pub(super) fn has_ample_room(&mut self, pid: Pid, size: u64) -> bool {
        let promised = self
            .promised_bytes(pid)
            .saturating_add(self.regrowth(Regrowth::All));
        let free = self
            .memory
            .room(&self.tree, pid)
            .free
            .saturating_sub(promised);
        // Its stale pages are reused, except for those that it shares with its parent.
        size.saturating_sub(private_bytes(pid)) <= free / 2
    }

    /// What the other returns in progress have yet to allocate.
    pub(super) fn promised_bytes(&self, except: Pid) -> u64 {
        let movers = self.movers.iter().map(|(_, it)| it);
        let working = movers.filter(|it| it.succeeded().is_none() && it.pid() != except);
        let rest = working.filter_map(|it| {
            let size = self.returns.admitted(it.pid())?.largest();
            Some(size.saturating_sub(resident(it.pid()) + resident(it.own_pid())))
        });
        rest.fold(0, u64::saturating_add)
    }

    pub(super) fn on_return_outcome(&mut self, pid: Pid, outcome: &Outcome) {
        match outcome {
            Outcome::Stayed(it) if it.why == ImageError::HomeOutOfMemory.to_string() => {
                self.returns.on_out_of_memory(pid, Instant::now());
            }
            Outcome::Stayed(it) if self.returns.on_error(pid, Instant::now()) => {
                self.abandon_return(pid, &format!("{RETURN_FAILS}: {it}"));
            }
            _ if outcome.is_done() => {
                self.returns.on_returned(pid, Instant::now());
                self.pressure.on_returned();
            }
            _ => {}
        }
    }

    fn report_shortage(&mut self, pid: Pid, demand: Demand, what: &str, amounts: &str) {
        let Some(process) = self.tree.get(pid) else {
            return;
        };
        let reason = match process.returns() {
            _ if demand.urgency == Urgency::Evicted => "its node has evicted it",
            _ if self.leases.has_writer(pid) => "a file that it maps is being written",
            Some(last) => &last.why,
            None => "it cannot continue on its node",
        };
        let text = format!("{what} ({reason}): {amounts}");
        tell_user(&self.tree, pid, &format!("process {pid} {text}"));
        Event::of(pid, Change::Warning(text)).report();
    }

    /// Ends a process like a lost one, so that its pool or pipeline fails too.
    fn abandon_return(&mut self, pid: Pid, cause: &str) {
        if let Some(host) = self.tree.get(pid).and_then(Process::host) {
            self.on_guest_lost(host, cause);
        }
        self.record_loss(pid);
        // It may have been killed with its command.
        let _ = unix::kill(pid.0, abi::SIGKILL);
    }

    /// Returns false if no other server has room.
    fn send_onward(&mut self, pid: Pid, demand: Demand) -> bool {
        let Some(process) = self.tree.get(pid).filter(|it| !it.has_request()) else {
            return true;
        };
        let server = nodes::chooser(self.home()).choose(&refuge::Request {
            nodes: Nodes::Except(Vec::from_iter(process.node())),
            ..refuge::Request::new(pid, demand.largest().div_ceil(1 << 20))
        });
        if let Some(node) = server {
            self.submit(pid, Request::queued(Target::Node(node)));
        }
        server.is_some()
    }
}
