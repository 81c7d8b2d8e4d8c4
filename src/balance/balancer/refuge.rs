//! Where a process goes that must have another node: for a recovery, a thaw or an evacuation, or
//! because its home is full. There is no time for a reservation, so the node is claimed in the ledger.

use std::net::Ipv4Addr;

use super::{Balancer, MOVE_WAIT};
use crate::balance::estimate::{Offer, Step};
use crate::balance::ledger::Need;
use crate::balance::model::{Process, Site};
use crate::gossip::Time;
use crate::wire::refuge::Request;

/// A transfer may take this many times its estimate, since others share the link.
const SLOWEST_TRANSFER: f64 = 10.0;

impl Balancer {
    /// Chooses and claims a node for a process whose home is this node. `servers` are all others that
    /// accept guests.
    pub(crate) fn refuge(
        &mut self,
        home: Ipv4Addr,
        request: &Request,
        servers: &[Site],
        now: Time,
    ) -> Option<Ipv4Addr> {
        let id = u64::from(request.pid.unsigned_abs());
        self.ledger.advance(now);
        // It would not be asked about again otherwise.
        self.ledger.on_failure(id);
        // No memory is known to be shared, so the estimate is not told which process this is.
        let process = Process {
            memory: f64::from(request.megabytes),
            ..Process::unknown(home)
        };
        let total_mb = |node| Some(servers.iter().find(|it| it.node == node)?.mem_total);
        let has_room = request.fits_home(home, self.ledger.unallocated_mb(home), total_mb);
        let best_server = |has_failed| {
            let suits = |it: &&Site| {
                it.mem_total > 0.0
                    && request.allows(it.node)
                    && request.failed.contains(&it.node) == has_failed
            };
            // Better to have others frozen than to have no node.
            let unlimited = |it: &Site| Site {
                most: f64::INFINITY,
                ..*it
            };
            let view = Vec::from_iter(servers.iter().filter(suits).map(unlimited));
            self.best_refuge(home, id, &process, &view)
        };
        let node = request.choose(has_room.then_some(home), best_server)?;
        self.claim(id, &process, node);
        Some(node)
    }

    /// Chooses and claims one of `view`, home aside, for a guest that must leave this node.
    pub(crate) fn evacuate(
        &mut self,
        here: Ipv4Addr,
        guest: &Process,
        view: &[Site],
        now: Time,
    ) -> Option<Ipv4Addr> {
        self.ledger.advance(now);
        let node = self.best_refuge(here, guest.id, guest, view)?;
        self.claim(guest.id, guest, node);
        Some(node)
    }

    /// The nodes that `id` has failed to reach come last, the latest of them at the very end.
    fn best_refuge(
        &mut self,
        here: Ipv4Addr,
        id: u64,
        process: &Process,
        view: &[Site],
    ) -> Option<Ipv4Addr> {
        let rate = |site: &Site| {
            let mut site = self.ledger.observe(site);
            site.running = site.running.max(self.ledger.claimed_load(&site));
            let (at, home) = (Offer::to(process, &site), Offer::idle_like(&site));
            let seconds = (self.time_on(process, (here, Step::Migrate), &at, &home)).total_s();
            let refusal = self.ledger.refusal(id, site.node);
            (self.takes(&site, process)).then_some((refusal, seconds, site.node))
        };
        let servers = view.iter().filter(|it| it.node != process.home);
        let rated = servers.filter_map(rate);
        let best = rated.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        best.map(|it| it.2)
    }

    fn claim(&mut self, id: u64, process: &Process, node: Ipv4Addr) {
        let need = Need {
            cpus: process.demand,
            megabytes: self.sharing.stored_on(process, node).max(process.needs),
        };
        let pause_s = self.links.costs(node, self.costs).of_moving(process.memory);
        let longest = MOVE_WAIT.saturating_add((SLOWEST_TRANSFER * pause_s * 1000.0) as Time);
        self.ledger
            .claim(id, node, need, longest.min(Time::MAX / 2));
    }
}
