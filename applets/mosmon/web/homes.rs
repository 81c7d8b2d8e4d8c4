//! The processes and migrations of this cluster's nodes, and which node to query next.
//!
//! Gossip does not carry them, so each home node is queried. Active and idle nodes have a query
//! rate each: the few nodes where users start programs stay current in a cluster of any size.

use std::collections::{HashMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::wire::events::Summary;
use crate::wire::monitor::{Activity, Migration, Totals};

use super::model::{INTERVAL, Source};
use super::node::Node;

/// How many active nodes, and how many idle ones, are queried again per [`INTERVAL`]. Each query
/// costs the local mosd a handshake.
const QUERIES_PER_INTERVAL: usize = 20;
/// Long listings cost a node more, and are requested less often.
const INTERVAL_PER_PROCESS: Duration = Duration::from_millis(2);
/// A node is active while it has processes, and for this long after a migration.
const ACTIVE_MS: u64 = 600_000;
const MAX_MIGRATIONS: usize = 500;

#[derive(Default)]
pub struct Home {
    /// Without `recent`, which is merged into [`Homes::migrations`].
    pub activity: Source<Activity>,
    /// Received with the last `activity`, unless the node runs an older release.
    pub summary: Option<Summary>,
    pub sends_summary: bool,
    is_reachable: bool,
    is_active: bool,
    is_pending: bool,
    queried: Option<Instant>,
}

impl Home {
    fn is_due(&self, now: Instant) -> bool {
        let listed = self.activity.last().map_or(0, |it| it.processes.len());
        let interval = INTERVAL.max(INTERVAL_PER_PROCESS * listed as u32);
        self.is_reachable && !self.is_pending && self.queried.is_none_or(|at| at + interval <= now)
    }
}

pub struct Logged {
    /// Milliseconds since the epoch.
    pub time_ms: u64,
    pub home: Ipv4Addr,
    pub uid: u32,
    pub migration: Migration,
}

#[derive(Default)]
pub struct Homes {
    table: HashMap<Ipv4Addr, Home>,
    /// Newest first.
    migrations: VecDeque<Logged>,
    /// The migrations completed since each node's first reply.
    completed: u64,
}

impl Homes {
    pub fn get(&self, node: Ipv4Addr) -> Option<&Home> {
        self.table.get(&node)
    }

    pub fn migrations(&self) -> impl Iterator<Item = &Logged> {
        self.migrations.iter()
    }

    pub fn completed(&self) -> u64 {
        self.completed
    }

    pub fn set_nodes(&mut self, nodes: &[Node]) {
        let mut previous = std::mem::take(&mut self.table);
        self.table.reserve(previous.len());
        for node in nodes.iter().filter(|node| node.partner.is_none()) {
            let mut home = previous.remove(&node.address).unwrap_or_default();
            home.sends_summary = node.sends_summary;
            home.is_reachable = node.is_reachable();
            if !home.is_reachable {
                let why = node.error.as_deref().unwrap_or("the node does not respond");
                home.activity.update(Err(why.into()));
                home.queried = None;
            }
            self.table.insert(node.address, home);
        }
    }

    /// The nodes to query now. None is returned again before [`Homes::on_reply`] is called for it.
    pub fn take_due(&mut self, now: Instant) -> Vec<Ipv4Addr> {
        let mut due: Vec<_> = self
            .table
            .iter_mut()
            .filter(|(_, home)| home.is_due(now))
            .collect();
        due.sort_unstable_by_key(|(_, home)| (!home.is_active, home.queried));
        let (mut active, mut idle, mut taken) = (0, 0, Vec::new());
        for (node, home) in due {
            let count = if home.is_active {
                &mut active
            } else {
                &mut idle
            };
            *count += 1;
            if *count <= QUERIES_PER_INTERVAL || home.queried.is_none() {
                (home.is_pending, home.queried) = (true, Some(now));
                taken.push(*node);
            }
        }
        taken
    }

    /// Call this before [`Homes::on_reply`].
    pub fn set_summary(&mut self, node: Ipv4Addr, summary: Option<Summary>) {
        if let Some(home) = self.table.get_mut(&node) {
            home.summary = summary;
        }
    }

    pub fn summary(&self, node: Ipv4Addr) -> Option<&Summary> {
        self.get(node)?.summary.as_ref()
    }

    pub fn on_reply(&mut self, node: Ipv4Addr, mut reply: Result<Activity, String>, now_ms: u64) {
        let Some(home) = self.table.get_mut(&node) else {
            return;
        };
        if let Ok(activity) = &mut reply {
            let recent = std::mem::take(&mut activity.recent);
            home.is_active = activity.count > 0
                || home.summary.as_ref().is_some_and(|it| it.batch.started > 0)
                || recent.iter().any(|it| it.age_ms < ACTIVE_MS);
            let known = match home.activity.last() {
                Some(last) if last.instance == activity.instance => last.totals.clone(),
                _ => Totals::default(),
            };
            if home.activity.last().is_some() {
                let completed = activity.totals.completed.saturating_sub(known.completed);
                self.completed = self.completed.saturating_add(completed);
            }
            let new = activity.totals.attempts().saturating_sub(known.attempts());
            let old = recent.len().saturating_sub(new as usize);
            for entry in recent.into_iter().skip(old) {
                let time_ms = now_ms.saturating_sub(entry.age_ms);
                let logged = Logged {
                    time_ms,
                    home: node,
                    uid: entry.uid,
                    migration: entry.migration,
                };
                let index = self.migrations.partition_point(|it| it.time_ms > time_ms);
                self.migrations.insert(index, logged);
                self.migrations.truncate(MAX_MIGRATIONS);
            }
        }
        home.is_pending = false;
        home.activity.update(reply);
    }
}

#[cfg(test)]
mod tests {
    use crate::wire::control::Outcome;
    use crate::wire::monitor::Recent;

    use super::*;

    const FIRST: Ipv4Addr = Ipv4Addr::from_bits(0);

    fn homes(count: u32) -> Homes {
        let home = || Home {
            is_reachable: true,
            ..Home::default()
        };
        let table = (0..count).map(|index| (index.into(), home())).collect();
        Homes {
            table,
            ..Homes::default()
        }
    }

    fn activity(instance: u64, pids: &[i32]) -> Activity {
        let mut activity = Activity {
            instance,
            ..Activity::default()
        };
        for &pid in pids {
            let migration = Migration {
                pid,
                command: String::new(),
                from: FIRST,
                to: FIRST,
                outcome: Outcome::Done,
            };
            activity.totals.add(&migration.outcome);
            activity.recent.push(Recent {
                age_ms: 0,
                uid: 0,
                migration,
            });
        }
        activity
    }

    #[test]
    fn each_migration_is_logged_once_across_failures_and_restarts() {
        let mut homes = homes(1);
        homes.on_reply(FIRST, Ok(activity(7, &[1, 2])), 10);
        homes.on_reply(FIRST, Err("timeout".into()), 20);
        homes.on_reply(FIRST, Ok(activity(7, &[1, 2, 3])), 30);
        homes.on_reply(FIRST, Ok(activity(8, &[4])), 40);
        let pids: Vec<i32> = homes.migrations().map(|it| it.migration.pid).collect();
        assert_eq!((pids, homes.completed()), (vec![4, 3, 2, 1], 2));
        homes.on_reply(FIRST, Ok(activity(9, &[5; 600])), 50);
        assert_eq!(homes.migrations().count(), MAX_MIGRATIONS);
    }

    #[test]
    fn idle_nodes_do_not_delay_active_ones() {
        let (mut homes, start) = (homes(1000), Instant::now());
        let mut query = |round: u32| {
            let due = homes.take_due(start + INTERVAL * round);
            for &node in &due {
                let pids: &[i32] = if node == FIRST { &[1] } else { &[] };
                homes.on_reply(node, Ok(activity(1, pids)), 0);
            }
            due
        };
        let mut remaining = query(0);
        assert_eq!(remaining.len(), 1000);
        for due in (1..=50).map(query) {
            assert_eq!((due[0], due.len()), (FIRST, 1 + QUERIES_PER_INTERVAL));
            remaining.retain(|node| !due.contains(node));
        }
        assert!(remaining.is_empty());
    }
}
