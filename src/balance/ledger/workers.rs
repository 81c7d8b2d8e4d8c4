//! The claims of workers, which last as long as these do.
//!
//! Load reports lag, and do not show a worker that is migrating or waits for its first task. A node's
//! workers are counted here instead.

use std::collections::HashMap;
use std::net::Ipv4Addr;

use super::{Account, Claim, Ledger, Need, REPORT_DELAY};
use crate::balance::balancer::MOVE_WAIT;
use crate::balance::model::{MEMORY_RESERVE, Process, Site};
use crate::gossip::Time;

#[derive(Clone, Copy)]
pub(super) struct Worker {
    needs_mb: f64,
    /// Its size when it was placed, and what it has added since, if it is at home.
    initial_mb: f64,
    grown_mb: f64,
    has_left: bool,
    /// Until then, it is taken to be leaving while it cannot be moved.
    leaves_by: Time,
    /// It uses no CPU, like those that an earlier pool keeps for later.
    pub is_idle: bool,
    /// It was placed at home, and has migrated since.
    is_absent: bool,
}

/// The workers of one node.
#[derive(Clone, Copy, Default)]
pub(in crate::balance) struct Census {
    pub active: f64,
    /// The same including idle workers.
    pub present: f64,
    pub largest_mb: f64,
    pub needs_mb: f64,
    /// That of the newest worker.
    pub unreported_until: Time,
}

impl Account {
    fn workers(&self) -> impl Iterator<Item = (&Claim, &Worker)> {
        (self.claims.iter()).filter_map(|it| Some((it, it.worker.as_ref()?)))
    }
}

impl Ledger {
    /// `megabytes` is what the worker adds to the memory that `node` uses.
    pub(in crate::balance) fn add_worker(
        &mut self,
        process: &Process,
        node: Ipv4Addr,
        megabytes: f64,
    ) {
        let worker = Worker {
            needs_mb: process.needs,
            initial_mb: process.memory,
            grown_mb: 0.0,
            has_left: false,
            leaves_by: self.now + MOVE_WAIT,
            is_idle: false,
            is_absent: false,
        };
        let claim = Claim {
            id: process.id,
            need: Need {
                cpus: 1.0,
                megabytes,
            },
            unreported_until: self.now + REPORT_DELAY,
            is_in_transit: false,
            worker: Some(worker),
        };
        self.insert(node, claim);
    }

    pub(in crate::balance) fn census(&self, node: Ipv4Addr) -> Census {
        let mut census = Census::default();
        let account = self.accounts.get(&node);
        for (claim, worker) in account.into_iter().flat_map(Account::workers) {
            census.active += f64::from(!worker.is_idle);
            census.present += f64::from(!worker.is_absent);
            census.largest_mb = census.largest_mb.max(worker.grown_mb);
            census.needs_mb += worker.needs_mb;
            census.unreported_until = census.unreported_until.max(claim.unreported_until);
        }
        census
    }

    pub(in crate::balance) fn active_workers(&self) -> impl Iterator<Item = (Ipv4Addr, f64)> {
        (self.accounts.keys()).map(|node| (*node, self.census(*node).active))
    }

    /// The room that a node would have without its workers.
    pub(in crate::balance) fn capacity_mb(&mut self, site: &Site) -> f64 {
        let account = self.accounts.entry(site.node).or_default();
        if account.workers().next().is_none() && account.exits.is_empty() {
            account.capacity_mb = 0.0;
        }
        account.capacity_mb = account.capacity_mb.max(site.room());
        (account.capacity_mb).min(site.mem_total * (1.0 - MEMORY_RESERVE))
    }

    /// A node as if its workers did not need the memory that they have declared.
    pub(in crate::balance) fn overcommitted(&self, site: &Site) -> Site {
        let others = |it: &Account| it.megabytes(|it| it.worker.is_none());
        let free_mb =
            self.reported(site).mem_free - self.accounts.get(&site.node).map_or(0.0, others);
        let site = self.expected(site);
        Site {
            mem_free: site.mem_free.max(free_mb),
            ..site
        }
    }

    /// Whether a node reports a load that no worker explains.
    pub(crate) fn doubts(&self, site: &Site) -> bool {
        let account = self.accounts.get(&site.node);
        site.cluster == 0
            && site.busy_cpus() > 0.0
            && account.is_none_or(|it| it.workers().next().is_none())
    }

    fn remote_workers(&self, home: Ipv4Addr) -> impl Iterator<Item = &Claim> {
        let remote = self.accounts.iter().filter(move |it| *it.0 != home);
        remote.flat_map(|it| it.1.workers()).map(|it| it.0)
    }

    pub(in crate::balance) fn count_remote(&self, home: Ipv4Addr) -> f64 {
        self.remote_workers(home).count() as f64
    }

    pub(crate) fn are_workers_leaving(&self, home: Ipv4Addr) -> bool {
        (self.remote_workers(home)).any(|it| self.now < it.unreported_until)
    }

    /// The workers that were placed so recently that their siblings' departures distort home's load.
    pub(in crate::balance) fn settling(&self, home: Ipv4Addr) -> impl Iterator<Item = u64> {
        let accounts = (self.are_workers_leaving(home)).then(|| self.accounts.values());
        let workers = accounts.into_iter().flatten().flat_map(Account::workers);
        (workers.filter(|it| self.now < it.0.unreported_until)).map(|it| it.0.id)
    }

    /// Takes the processes that are on this node, `home`, and the others as expected.
    pub(in crate::balance) fn update(
        &mut self,
        local: &[Process],
        home: Ipv4Addr,
        others: &[Site],
    ) {
        if self.nodes.is_empty() {
            return;
        }
        let local: HashMap<u64, &Process> = local.iter().map(|it| (it.id, it)).collect();
        // A pool hands out no task until all its workers exist.
        let (now, is_starting) = (self.now, self.are_workers_leaving(home));
        let (mut returned, mut recovered) = (Vec::new(), Vec::new());
        for (node, account) in &mut self.accounts {
            // The load that the node's newest processes do not account for.
            let site = others.iter().find(|it| it.node == *node);
            let mut busy = site.map(|it| it.busy_cpus() - account.unreported_cpus(now));
            let has_returned = |claim: &mut Claim| {
                let (here, is_reported) = (local.get(&claim.id), now >= claim.unreported_until);
                let Some(worker) = &mut claim.worker else {
                    recovered.extend(here.filter(|_| *node == home).map(|it| it.id));
                    return false;
                };
                worker.grown_mb = here.map_or(0.0, |it| it.memory - worker.initial_mb);
                worker.is_absent = is_reported && *node == home && here.is_none();
                let may_be_leaving = *node != home && !worker.has_left && now < worker.leaves_by;
                match here {
                    None if *node == home => worker.is_idle = is_reported,
                    None => {
                        worker.has_left = true;
                        if let Some(left) = busy.as_mut().filter(|_| is_reported) {
                            worker.is_idle = *left < 1.0 && (worker.is_idle || !is_starting);
                            *left -= 1.0;
                        }
                    }
                    Some(it) if may_be_leaving && !it.movable => {
                        claim.unreported_until = now + REPORT_DELAY;
                    }
                    Some(it) if is_reported && !is_starting => {
                        worker.is_idle = it.demand < 1.0 - Site::BUSY;
                        return *node != home;
                    }
                    Some(_) => {}
                }
                false
            };
            returned.extend(account.claims.extract_if(.., has_returned));
        }
        for mut claim in returned {
            claim.need.megabytes = 0.0;
            self.insert(home, claim);
        }
        recovered.into_iter().for_each(|id| self.on_arrival(id));
    }
}
