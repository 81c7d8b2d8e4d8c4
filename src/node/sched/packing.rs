//! Empties a node whose allocation is not needed; see `balance::balancer::packing`.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{Action, Context, PeerNote, Scheduler, may_migrate};
use crate::balance::{Ask, Bargain, Process, Site, Tenant};
use crate::node::cluster::Cluster;
use crate::sys::ids::Pid;
use crate::sys::room;
use crate::wire::load::Load;

/// An order is repeated for as long as it holds.
const VALID: Duration = Duration::from_secs(5);
/// What a spare node's speed counts for a new program. Any idle CPU elsewhere is then better.
const SPARE_SPEED: f64 = 0.92;

pub struct Packing {
    targets: Vec<Ipv4Addr>,
    until: Instant,
    has_begun: bool,
}

impl Scheduler {
    pub(crate) fn order_packing(&mut self, targets: Vec<Ipv4Addr>) {
        self.packing = Some(Packing {
            targets,
            until: Instant::now() + VALID,
            has_begun: self.is_spare(),
        });
    }

    pub(super) fn is_spare(&self) -> bool {
        (self.packing.as_ref()).is_some_and(|it| it.has_begun && Instant::now() < it.until)
    }

    /// Keeps new programs from the nodes that have been emptied, as long as others have idle CPUs.
    pub(super) fn avoid_spare_nodes(&self, cluster: &Cluster, sites: &mut [Site], now: Instant) {
        for site in sites.iter_mut().filter(|_| self.login.exists()) {
            let report = cluster.membership().report(site.node, now);
            if report.is_some_and(|it| it.info.flags & Load::SPARE != 0) {
                site.speed *= SPARE_SPEED;
            }
        }
    }

    fn tenants(&self) -> Vec<Tenant> {
        let describe = |(pid, (_, process)): (&Pid, &(_, Process))| {
            let demand = process.demand.max(self.workload.profiles().cpus(*pid));
            let is_busy = demand >= Tenant::MIN_DEMAND;
            let below_peak = if is_busy { room::below_peak(pid.0) } else { 0 };
            Tenant {
                process: Process { demand, ..*process },
                peak_mb: process.memory + (below_peak >> 20) as f64,
            }
        };
        self.processes.iter().map(describe).collect()
    }

    /// Call once in each round.
    pub(super) fn pack(&mut self, cx: Context, here: &Site, now: Instant) {
        let is_due = |it: &&Packing| now < it.until && cx.cluster.modes().may_migrate().1;
        let Some(nodes) = self
            .packing
            .as_ref()
            .filter(is_due)
            .map(|it| it.targets.clone())
        else {
            return;
        };
        let mut tenants = self.tenants();
        for tenant in &mut tenants {
            tenant.process.movable &= may_migrate(cx.cluster, &tenant.process);
        }
        if tenants
            .iter()
            .all(|it| it.process.demand < Tenant::MIN_DEMAND)
        {
            return;
        }
        let mut targets = self.candidates(cx.cluster, cx.cluster.live_peers().count(), now);
        targets.retain(|it| nodes.contains(&it.node));
        for packed in self.balancer.pack(here, &tenants, &targets, self.time(now)) {
            let mut ask = packed.asking.ask;
            ask.home = cx.cluster.primary_address(ask.home);
            let note = PeerNote::Pack(ask, packed.spare_mb);
            self.actions.push(Action::Note(packed.asking.to, note));
            self.packing.iter_mut().for_each(|it| it.has_begun = true);
        }
    }

    pub(super) fn on_pack(&mut self, cx: Context, from: Ipv4Addr, mut ask: Ask, spare_mb: u32) {
        ask.home = cx.cluster.map_address(ask.home);
        let (site, tenants) = (self.own_site_for(cx, ask.home), self.tenants());
        let time = self.time(Instant::now());
        let answer = (self.balancer).asked_to_pack(from, (&ask, spare_mb), (&site, &tenants), time);
        (self.actions).push(Action::Gossip(from, Bargain::Answer(answer)));
    }
}
