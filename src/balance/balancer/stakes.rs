//! What depends on the bandwidth of a link, which decides whether it is worth a test.

use super::migrating::{LEAST_DEMAND, without_further_threads, without_one};
use super::{BETTER, Balancer};
use crate::balance::estimate::{Offer, Step, is_swapping};
use crate::balance::model::{Process, Site};

/// In order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    /// The link leads a guest to a third node, where it would gain nothing now.
    Remote,
    /// The link leads a guest home.
    OfGuest,
    /// The link leads from a process's home, which also starts and recovers processes over it.
    OfHome,
    /// A process would migrate if the link were fast enough.
    Pending,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Stake {
    pub interest: Interest,
    /// The largest memory or remaining I/O of a process.
    pub megabytes: f64,
}

impl Balancer {
    /// The stake in the link to `target` of the movable processes with at least `least_mb`.
    pub(crate) fn stake(
        &self,
        here: &Site,
        processes: &[Process],
        target: &Site,
        least_mb: f64,
    ) -> Option<Stake> {
        let (staying, going) = (without_one(here), Offer::marginal(target));
        let stake_of = |process: &Process| {
            let megabytes = process.memory.max(process.call_mb * process.left());
            (process.movable && megabytes >= least_mb).then(|| Stake {
                megabytes,
                interest: match process.home {
                    _ if self.may_gain(process, &staying, &going) => Interest::Pending,
                    home if home == here.node => Interest::OfHome,
                    home if home == target.node => Interest::OfGuest,
                    _ => Interest::Remote,
                },
            })
        };
        (processes.iter().filter_map(stake_of)).reduce(|a, b| Stake {
            interest: a.interest.max(b.interest),
            megabytes: a.megabytes.max(b.megabytes),
        })
    }

    /// Whether a process would gain on `target` if the migration and the link cost nothing.
    fn may_gain(&self, process: &Process, here: &Offer, target: &Offer) -> bool {
        let is_active = process.demand >= LEAST_DEMAND || self.is_slowed(process);
        if !(is_active || is_swapping(&here.site)) || !self.takes(&target.site, process) {
            return false;
        }
        let here = &without_further_threads(here, process);
        let time_on = |at| self.time_on(process, (here.site.node, Step::Stay), at, at);
        let stay = time_on(here);
        // A third node is no closer to home.
        let stay_s = match target.site.node == process.home {
            true => stay.total_s(),
            false => stay.cpu_s,
        };
        time_on(target).cpu_s * BETTER < stay_s
    }
}
