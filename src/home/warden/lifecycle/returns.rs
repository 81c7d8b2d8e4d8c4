//! Admits returning processes as far as home has the memory, and makes room for those that wait.

use std::cmp::Reverse;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use crate::balance::{Site, typical_s};
use crate::config;
use crate::home::warden::Warden;
use crate::home::warden::link::nodes;
use crate::home::warden::memory::{
    Decision, Demand, Offer, Regrowth, Room, Shortage, Urgency, below_peak, private_bytes,
};
use crate::home::warden::migration::admission;
use crate::home::warden::outage::tell_user;
use crate::home::warden::summary;
use crate::home::warden::tree::{Process, Request, children_of, lineage};
use crate::image::format::error::ImageError;
use crate::sys::ids::Pid;
use crate::sys::{abi, procfs, unix};
use crate::wire::control::{Frozen, Outcome, Target};
use crate::wire::events::{Change, Event};
use crate::wire::frame::write_frame;
use crate::wire::load::Load;
use crate::wire::node::Verdict;
use crate::wire::offer::ReturnTerms;

/// Less memory is worth neither a measurement nor a migration. The mover checks in any case.
const SMALL: u64 = 8 << 20;
/// The cause of the loss of a process that cannot return.
pub(super) const NO_ROOM: &str = "it had to return home, which lacks the memory";
/// The start of that cause if its return keeps failing.
pub(super) const RETURN_FAILS: &str = "it had to return home, which keeps failing";

fn resident(pid: Pid) -> u64 {
    procfs::own_bytes(pid.0).unwrap_or(0)
}

fn is_running(pid: Pid) -> bool {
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
        let is_forced = terms.map_or(self.returns.has_failed(pid), |it| it.is_forced);
        let urgency = match is_forced || self.leases.has_writer(pid) {
            _ if is_evicted => Urgency::Evicted,
            true => Urgency::Required,
            false => Urgency::Optional,
        };
        let (size, received_at) = (terms.map_or(0, |it| it.bytes), Instant::now());
        let demand = Demand { size, urgency };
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
        if let Err(why) = self.find_room(pid, demand, now) {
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

    fn find_room(&mut self, pid: Pid, demand: Demand, now: Instant) -> Result<(), String> {
        if demand.urgency == Urgency::Optional && self.might_fill_home(pid, demand.size) {
            return Err("another worker might fill it".to_owned());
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
        let fits =
            |room: Room| !is_paused && needed.saturating_add(promised) <= room.free + room.swap;
        if fits(room) {
            return Ok(());
        }
        room.free = room.free.saturating_sub(promised);
        let text = describe(needed, room);
        if demand.urgency == Urgency::Optional {
            self.summarize(|it| {
                it.note("a process stayed remote for lack of memory at home".into())
            });
        }
        if demand.urgency == Urgency::Optional || !self.returns.on_shortage(pid, text.clone(), now)
        {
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
            releasable: self.memory.used_by(others) + self.journals.bytes() + before,
            remote_time: (self.tree.iter())
                .map(|it| Duration::from_nanos(self.cpu_times.remote_ns(it.pid())))
                .sum(),
            is_busy: promised > 0 || nodes::own_load().is_some_and(|it| it.running() >= 50),
        };
        let timeout = config::outage::timeout();
        match self.returns.review((pid, demand), &shortage, timeout, now) {
            // The node's share may not be enforced at all.
            Decision::GiveUp if fits(Room::of(pid)) => {
                self.report_shortage(
                    pid,
                    demand,
                    "exceeds the job's memory to return home",
                    &text,
                );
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
                    self.displace_one(now);
                }
            }
        }
        Err(text)
    }

    /// What the workers at home have freed, and may allocate again for their next tasks.
    fn regrowth(&self, whose: Regrowth) -> u64 {
        let counts = |pid| match whose {
            Regrowth::All => true,
            Regrowth::Running => is_running(pid),
            Regrowth::Nobody => false,
        };
        let local = self
            .tree
            .iter()
            .filter(|it| it.is_home() && it.frozen() == Frozen::No)
            .map(Process::pid);
        let workers = local.filter(|pid| counts(*pid) && children_of(*pid).next().is_none());
        workers.map(below_peak).filter(|it| *it >= SMALL).sum()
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
    fn promised_bytes(&self, except: Pid) -> u64 {
        let movers = self.movers.iter().map(|(_, it)| it);
        let working = movers.filter(|it| it.succeeded().is_none() && it.pid() != except);
        let rest = working.filter_map(|it| {
            let size = self.returns.admitted(it.pid())?.size;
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
            _ if outcome.is_done() => self.returns.on_returned(pid, Instant::now()),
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
        let server = server_for(demand.size, process.node());
        if let Some(node) = server {
            self.submit(pid, Request::queued(Target::Node(node)));
        }
        server.is_some()
    }

    /// Sends the largest worker that can migrate to a server, unless a process is leaving already.
    fn displace_one(&mut self, now: Instant) {
        if self.movers.iter().any(|(_, it)| it.departure().is_some()) {
            return;
        }
        let is_free = |it: &&Process| {
            it.is_home() && !it.is_native() && !it.is_busy() && !it.settings().locked
        };
        let local = self.tree.iter().filter(is_free).map(Process::pid);
        let mut sizes =
            Vec::from_iter(local.map(|pid| (self.memory.used_by([pid]) + below_peak(pid), pid)));
        sizes.sort_unstable_by_key(|it| Reverse(it.0));
        let may_leave = |pid: &Pid| {
            self.returns.may_displace(*pid, is_running(*pid), now)
                && children_of(*pid).next().is_none()
                && admission::obstacle(&self.tree, &self.movers, *pid).is_none()
        };
        let mut large = sizes.into_iter().filter(|it| it.0 >= SMALL).map(|it| it.1);
        if !self.checkpoints.is_gathering()
            && let Some(pid) = large.find(may_leave)
            && let Some(node) = server_for(resident(pid) + below_peak(pid), None)
        {
            log::debug!("process {pid} leaves for {node} to make room at home");
            self.returns.on_displaced(pid, now);
            self.send_to(pid, Target::Node(node));
        }
    }
}

/// A server with room for `bytes`, preferably a fast one. The choice is random, because a node may
/// refuse the process, and because its report does not show the latest arrivals.
fn server_for(bytes: u64, except: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let has_room =
        |(node, load): &(_, Load)| Some(*node) != except && u64::from(load.room_mb()) > bytes >> 20;
    let rate = |(node, load)| {
        let seconds = typical_s(&Site::new(node, &load));
        (unix::chance() / seconds.powi(2), node)
    };
    let servers = nodes::servers().ok()?.into_iter().filter(has_room);
    let best = servers.map(rate).max_by(|a, b| a.0.total_cmp(&b.0));
    best.map(|it| it.1)
}
