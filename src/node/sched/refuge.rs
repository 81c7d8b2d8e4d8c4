//! Chooses nodes for processes that must have another one: for wardens and the manager of
//! allocations, and for the guests of a node that shuts down.

use std::net::Ipv4Addr;
use std::time::Instant;

use super::{Action, CANDIDATES, Context, Scheduler};
use crate::balance::Site;
use crate::node::cluster::Cluster;
use crate::sys::ids::Pid;
use crate::sys::process;
use crate::wire::monitor::Migration;
use crate::wire::refuge::Request;

impl Scheduler {
    /// Considers all servers, since only one may have the room.
    pub(crate) fn refuge(&mut self, cluster: &Cluster, mut request: Request) -> Option<Ipv4Addr> {
        let (pid, home, now) = (Pid(request.pid), cluster.address(), Instant::now());
        // This bounds the claims that clients can make.
        if pid.0 < 0 || !process::exists(pid.0) {
            return None;
        }
        self.collect_exits(now);
        request.rename(|it| cluster.map_address(it));
        let describe = |node| {
            let load = cluster.node_info(node).load_if_available()?;
            Some(Site::new(node, &load))
        };
        let others = cluster.config().map.nodes().filter(|it| *it != home);
        let servers = Vec::from_iter(others.filter_map(describe));
        let node = (self.balancer).refuge(home, &request, &servers, self.time(now))?;
        log::debug!("process {pid} is to go to {node}: {request:?}");
        self.workload.watch(pid);
        Some(match node == home {
            true => home,
            false => cluster.primary_address(node),
        })
    }

    /// Undoes [`Scheduler::refuge`], whose result has not reached the client.
    pub(crate) fn withdraw_claim(&mut self, pid: Pid) {
        self.balancer.ledger.remove(pid.arg());
    }

    pub(crate) fn on_recovered_at_home(&mut self, cluster: &Cluster, pid: Pid) {
        let time = self.time(Instant::now());
        let ledger = &mut self.balancer.ledger;
        if ledger.destination(pid.arg()) == Some(cluster.address()) {
            ledger.advance(time);
            ledger.on_arrival(pid.arg());
        }
    }

    /// Takes a warden's report of any migration.
    pub(crate) fn on_migrated(&mut self, cluster: &Cluster, migration: &Migration) {
        let (id, time) = (Pid(migration.pid).arg(), self.time(Instant::now()));
        let ledger = &mut self.balancer.ledger;
        if ledger.destination(id) == Some(cluster.map_address(migration.to)) {
            ledger.advance(time);
            match migration.outcome.is_done() {
                true => ledger.on_arrival(id),
                false => ledger.on_failure(id),
            }
        }
    }

    /// Sends the guests to other servers, since their home may be too small for all of them, or behind
    /// a slow link. One that is refused, fits nowhere or has not been sampled yet is left to the
    /// eviction that follows, which sends it home.
    pub fn disperse_guests(&mut self, cx: Context, now: Instant) -> Vec<Action> {
        let mut sites = self.candidates(cx.cluster, CANDIDATES, now);
        sites.retain(|site| site.cluster == 0);
        let (here, time) = (cx.cluster.address(), self.time(now));
        let mut guests = Vec::from_iter(self.processes.iter().map(|(pid, it)| (*pid, it.1)));
        guests.retain(|(_, it)| it.cluster == 0 && it.home != here);
        guests.retain(|(pid, _)| !self.migrations.values().any(|it| it == pid));
        guests.sort_by(|a, b| b.1.memory.total_cmp(&a.1.memory));
        for (pid, guest) in guests {
            if let Some(node) = self.balancer.evacuate(here, &guest, &sites, time) {
                self.migrate(cx, pid, node, now);
            }
        }
        self.take_actions()
    }

    pub fn is_migrating(&self) -> bool {
        !self.migrations.is_empty()
    }
}
