//! Spreads the workers of pools evenly, as they start. The ledger counts them, so they need no
//! reservations.

use std::cmp::Reverse;
use std::net::Ipv4Addr;

use super::headroom::{self, Headroom};
use super::ledger::Ledger;
use super::model::{MEMORY_RESERVE, Site};

/// Nodes whose times differ by a smaller factor are equal, so that jitter does not skew a pool.
const EQUAL: f64 = 1.05;

/// A node that could take one more worker.
struct Choice<Rank> {
    node: Ipv4Addr,
    seconds: f64,
    has_idle_cpu: bool,
    /// Decides between nodes that are about equally fast. Greater is better.
    rank: Rank,
}

/// The one of `sites` that has `needs_mb` to spare and takes the fewest `seconds` beside the
/// earlier workers. Idle CPUs at `home` come first, and no server gets more workers than CPUs while
/// another has an idle one.
pub(super) fn choose(
    ledger: &mut Ledger,
    sites: &[Site],
    (home, seconds): (Ipv4Addr, impl Fn(&Site) -> f64),
    needs_mb: f64,
) -> Option<Ipv4Addr> {
    let eligible = eligible(ledger, sites, home);
    let rate = |(site, is_eligible): (&Site, bool)| {
        let (workers, running) = (ledger.census(site.node), ledger.claimed_load(site) + 1.0);
        let undeclared_mb = site.mem_total * (1.0 - MEMORY_RESERVE) - workers.needs_mb;
        let has_memory = match needs_mb > 0.0 {
            true => needs_mb <= site.room().min(undeclared_mb),
            false => is_eligible,
        };
        let seconds = seconds(&Site {
            running: running - 1.0,
            ..*site
        });
        let is_home = site.node == home;
        let rank = (
            is_home && running <= site.cpus,
            site.cpus / running,
            // Otherwise an earlier pool's idle worker could leave home without one of this pool.
            is_home,
            // The workers of an earlier pool may be idle.
            Reverse(workers.present / site.cpus),
            Reverse(workers.unreported_until),
        );
        (has_memory && running <= site.most).then_some(Choice {
            node: site.node,
            seconds,
            has_idle_cpu: running <= site.cpus,
            rank,
        })
    };
    let mut rated = Vec::from_iter(sites.iter().zip(eligible).filter_map(rate));
    if rated.iter().any(|it| it.node != home && it.has_idle_cpu) {
        rated.retain(|it| it.node == home || it.has_idle_cpu);
    }
    let least_s = rated.iter().map(|it| it.seconds).reduce(f64::min)?;
    let best = rated
        .into_iter()
        .filter(|it| it.node == home && it.has_idle_cpu || it.seconds <= least_s * EQUAL)
        .reduce(|a, b| if b.rank > a.rank { b } else { a });
    best.map(|it| it.node)
}

/// Which of `sites` have the memory for a worker of unknown size.
fn eligible(ledger: &mut Ledger, sites: &[Site], home: Ipv4Addr) -> Vec<bool> {
    let describe = |site: &Site| {
        let workers = ledger.census(site.node);
        Headroom {
            is_home: site.node == home,
            cpus: site.cpus,
            capacity: ledger.capacity_mb(site),
            workers: workers.present,
            largest: workers.largest_mb,
        }
    };
    headroom::eligible(&Vec::from_iter(sites.iter().map(describe)))
}

/// For a worker that [`choose`] has found no memory for.
pub(super) fn roomiest(ledger: &mut Ledger, sites: &[Site], needs_mb: f64) -> Option<Ipv4Addr> {
    let spare = sites.iter().map(|site| {
        let declared_mb = ledger.census(site.node).needs_mb + needs_mb;
        (ledger.capacity_mb(site) / declared_mb, site.node)
    });
    spare.max_by(|a, b| a.0.total_cmp(&b.0)).map(|it| it.1)
}
