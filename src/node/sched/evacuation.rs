//! Chooses other servers for the guests of a node that shuts down. Their home may be too small for
//! all of them, or behind a slow link.

use std::time::Instant;

use super::{Action, CANDIDATES, Context, Scheduler};
use crate::balance::Site;

impl Scheduler {
    /// There is no time for reservations. A guest that is refused, fits nowhere or has not been
    /// sampled yet is left to the eviction that follows, which sends it home.
    pub fn disperse_guests(&mut self, cx: Context, now: Instant) -> Vec<Action> {
        let mut sites = self.candidates(cx.cluster, CANDIDATES, now);
        sites.retain(|site| site.cluster == 0 && !site.blocked);
        let mut guests = Vec::from_iter(self.processes.iter().map(|(pid, it)| (*pid, it.1)));
        guests.retain(|(_, it)| it.cluster == 0 && it.home != cx.cluster.address());
        guests.sort_by(|a, b| b.1.memory.total_cmp(&a.1.memory));
        for (pid, guest) in guests {
            let memory = guest.memory.max(guest.needs);
            let fits = |site: &&mut Site| {
                site.node != guest.home
                    && site.room() >= memory
                    && site.below_mark(guest.demand)
                    && site.suits(guest.bound.as_ref())
            };
            let usable = sites.iter_mut().filter(fits);
            if let Some(site) = usable.max_by(|a, b| a.rate(1.0).total_cmp(&b.rate(1.0))) {
                site.running += guest.demand;
                site.mem_free -= memory;
                self.migrate(cx, pid, site.node, now);
            }
        }
        self.take_actions()
    }
}
