//! Chooses other servers for the guests of a node that shuts down. Their home may be too small for
//! all of them, or behind a slow link.

use std::time::Instant;

use super::{Action, CANDIDATES, Context, Scheduler};

impl Scheduler {
    /// There is no time for reservations. A guest that is refused, fits nowhere or has not been
    /// sampled yet is left to the eviction that follows, which sends it home.
    pub fn disperse_guests(&mut self, cx: Context, now: Instant) -> Vec<Action> {
        let mut sites = self.candidates(cx.cluster, CANDIDATES, now);
        sites.retain(|site| site.cluster == 0);
        let mut guests = Vec::from_iter(self.processes.iter().map(|(pid, it)| (*pid, it.1)));
        guests.retain(|(_, it)| it.cluster == 0 && it.home != cx.cluster.address());
        guests.retain(|(pid, _)| !self.migrations.values().any(|it| it == pid));
        guests.sort_by(|a, b| b.1.memory.total_cmp(&a.1.memory));
        for (pid, guest) in guests {
            if let Some(at) = self.balancer.refuge(cx.cluster.address(), &guest, &sites) {
                let site = &mut sites[at];
                site.running += guest.demand;
                site.mem_free -= guest.size();
                self.migrate(cx, pid, site.node, now);
            }
        }
        self.take_actions()
    }

    pub fn is_migrating(&self) -> bool {
        !self.migrations.is_empty()
    }
}
