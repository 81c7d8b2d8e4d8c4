//! This node's load report, and the balancer's view of this node and of others.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::{Context, Scheduler, freeze};
use crate::balance::Site;
use crate::config::Config;
use crate::node::cluster::{self, Cluster};
use crate::node::policy::Origin;
use crate::sys::probe;
use crate::wire::load::Load;

/// Older load reports are ignored.
const MAX_REPORT_AGE: Duration = Duration::from_secs(10);

impl<'a> From<Context<'a>> for cluster::Context<'a> {
    fn from(cx: Context<'a>) -> Self {
        let (cluster, clients) = (cx.cluster, cx.clients);
        Self { cluster, clients }
    }
}

impl Scheduler {
    /// Samples the machine. Call this once per gossip interval.
    pub fn sample_machine(&mut self) {
        if self.has_recovered() {
            let threads = self.workload.running() + self.workload.profiles().uncounted();
            self.meter.sample(threads, self.used_memory());
        }
    }

    /// The load to advertise, which includes granted reservations.
    pub fn advertised_load(&self, cx: Context) -> Load {
        let load = self.load(cx);
        let site = self
            .balancer
            .expected(&Site::new(cx.cluster.address(), &load));
        Load {
            load: Load::standardized((site.running * 100.0) as u32, load.speed, load.cpus),
            mem_free: site.mem_free.max(0.0) as u32,
            ..load
        }
    }

    fn load(&self, cx: Context) -> Load {
        let config = cx.cluster.config();
        let load = self.meter.load(self.workload.running());
        let site = Site::new(config.address, &load);
        let mut flags = 0;
        if cx.policy.is_blocked(cx.cluster) {
            flags |= Load::BLOCKED;
        }
        if !self.has_recovered() {
            flags |= Load::UNKNOWN | Load::FULL;
        }
        if self.freezing.has_waiting() || site.running + 1.0 > self.most_load(config, &site) {
            flags |= Load::FULL;
        }
        if self.is_spare() {
            flags |= Load::SPARE;
        }
        let saturate = |count| u16::try_from(count).unwrap_or(u16::MAX);
        Load {
            yielding: (self.preemptible(config, Origin::Own, self.meter.cpus()) * 100.0) as u16,
            guests: saturate(cx.policy.guests(cx.into()).len()),
            frozen: saturate(self.freezing.count()),
            flags,
            ..load
        }
    }

    /// The load above which freezing begins. The threshold counts processes, and not their threads.
    fn most_load(&self, config: &Config, site: &Site) -> f64 {
        freeze::threshold(config, site) + self.workload.profiles().extra_load()
    }

    pub(super) fn own_site(&self, cx: Context) -> Site {
        let mut site = Site::new(cx.cluster.address(), &self.load(cx));
        site.most = self.most_load(cx.cluster.config(), &site);
        self.login.adjust(&mut site);
        site
    }

    /// This node as processes from `home` would find it, after guests of lower priority have left.
    pub(super) fn own_site_for(&self, cx: Context, home: Ipv4Addr) -> Site {
        let (mut site, config) = (self.own_site(cx), cx.cluster.config());
        let [threads, processes] = [self.meter.cpus(), 1.0]
            .map(|it| self.preemptible(config, Origin::of(config, home), it));
        site.running = (site.running - threads).max(0.0);
        site.most -= threads - processes;
        site.blocked = cx.policy.refusal(cx.into(), home).is_some() || !probe::missing().is_empty();
        site
    }

    /// The CPU demand of the guests that processes of `origin` would evict, up to `cpus` for each.
    fn preemptible(&self, config: &Config, origin: Origin, cpus: f64) -> f64 {
        let processes = self.processes.values().map(|(_, process)| process);
        processes
            .filter(|it| {
                it.cluster != 0 && Origin::of(config, it.home).priority() > origin.priority()
            })
            .map(|it| it.demand.min(cpus))
            .sum()
    }

    /// At most `limit` random reachable nodes. Also queries their CPU features if necessary.
    pub(super) fn candidates(
        &mut self,
        cluster: &Cluster,
        limit: usize,
        now: Instant,
    ) -> Vec<Site> {
        let has_foreign = self.processes.values().any(|(_, it)| it.cluster != 0);
        let usable = |node| {
            cluster.reachability().connect_error(node).is_none()
                && (has_foreign || cluster.forbidden(node).is_none())
        };
        let reports = cluster
            .membership()
            .sample(limit, MAX_REPORT_AGE, now, usable);
        // These go first: a node is not used until it has answered the query for its features.
        if !self.saves_traffic() {
            self.probe_paths(cluster, &Vec::from_iter(reports.iter().map(|it| it.node)));
        }
        let queries = self.features.query(reports.iter().map(|it| it.node), now);
        self.actions.extend(queries);
        let sites = reports.iter().map(|report| {
            let site = Site::new(report.node, &report.info);
            let index = cluster.cluster_of(report.node);
            let preemptible = if index == 0 { report.info.yielding } else { 0 };
            Site {
                running: (site.running - f64::from(preemptible) / 100.0).max(0.0),
                cluster: index,
                ours: cluster.forbidden(report.node).is_none(),
                cpu: self.features.of(report.node),
                ..site
            }
        });
        let mut sites = Vec::from_iter(sites);
        self.balancer.ledger.advance(self.time(now));
        if self.login.exists() {
            let own = Site::new(cluster.address(), &self.meter.load(self.workload.running()));
            let expected = sites.iter().map(|it| self.balancer.ledger.expected(it));
            self.login.observe(expected.chain([own]));
            self.balancer.login = self.login.describe();
            sites.iter_mut().for_each(|it| self.login.adjust(it));
        }
        sites
    }
}
