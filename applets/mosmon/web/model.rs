//! The monitor's knowledge of the cluster. A failed query keeps the last value and marks it stale.

use std::collections::{HashMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::sys::process::realtime_ns;
use crate::wire::job_view::JobView;
use crate::wire::monitor::Activity;
use crate::wire::queue::Listing;
use crate::wire::queue::history::Finished;
use serde::Serialize;

use super::doctor::Findings;
use super::history::History;
use super::homes::Homes;
use super::node::{Node, Resources};

/// The shortest time between two queries of one source.
pub const INTERVAL: Duration = Duration::from_secs(2);

/// Milliseconds since the epoch.
pub fn now_ms() -> u64 {
    realtime_ns() as u64 / 1_000_000
}

/// The result of a repeated query.
pub struct Source<T> {
    last: Option<(Instant, T)>,
    error: Option<String>,
}

#[derive(Serialize)]
pub struct Freshness<'a> {
    /// `None` until a query succeeds.
    age_ms: Option<u64>,
    error: Option<&'a str>,
}

impl<T> Default for Source<T> {
    fn default() -> Self {
        Source {
            last: None,
            error: None,
        }
    }
}

impl<T> Source<T> {
    pub fn update(&mut self, result: Result<T, String>) {
        match result {
            Ok(value) => (self.last, self.error) = (Some((Instant::now(), value)), None),
            Err(error) => self.error = Some(error),
        }
    }

    /// The last value, which may be stale.
    pub fn last(&self) -> Option<&T> {
        self.last.as_ref().map(|(_, value)| value)
    }

    /// The last value, unless a later query has failed.
    pub fn current(&self) -> Option<&T> {
        self.last().filter(|_| self.error.is_none())
    }

    pub fn freshness(&self) -> Freshness<'_> {
        Freshness {
            age_ms: self
                .last
                .as_ref()
                .map(|(at, _)| at.elapsed().as_millis() as u64),
            error: self.error.as_deref(),
        }
    }
}

pub struct Cluster {
    pub here: Ipv4Addr,
    pub nodes: Vec<Node>,
}

#[derive(Default)]
pub struct Model {
    /// The node that is queried, if it is not the one with which the monitor has started.
    followed: Option<Paths>,
    pub cluster: Source<Cluster>,
    pub queue: Source<Listing>,
    /// The last jobs that were submitted on this node and have ended, oldest first.
    pub finished: Vec<Finished>,
    /// The jobs of this node that the monitor's user may view.
    pub jobs: Vec<JobView>,
    pub findings: Source<Findings>,
    pub homes: Homes,
    pub history: History,
    /// Names by uid.
    pub users: HashMap<u32, String>,
    /// The values of [`Homes::completed`] during the last minute.
    completed: VecDeque<(Instant, u64)>,
}

impl Model {
    /// Turns to another cluster, whose nodes may have the same addresses. The history continues.
    pub fn follow(&mut self, node: Paths) {
        *self = Model {
            followed: Some(node),
            history: std::mem::take(&mut self.history),
            users: std::mem::take(&mut self.users),
            ..Model::default()
        };
    }

    pub fn nodes(&self) -> &[Node] {
        self.cluster.last().map_or(&[], |cluster| &cluster.nodes)
    }

    /// The nodes of this cluster, with their processes and migration counters.
    pub fn activities(&self) -> impl Iterator<Item = (&Node, &Source<Activity>)> {
        let nodes = self.nodes().iter();
        nodes.filter_map(|node| Some((node, &self.homes.get(node.address)?.activity)))
    }

    pub fn user(&self, uid: u32) -> &str {
        self.users.get(&uid).map_or("", String::as_str)
    }

    /// The numbers of running and waiting jobs.
    pub fn job_counts(&self) -> Option<(usize, usize)> {
        let jobs = &self.queue.current()?.jobs;
        let waiting = jobs.iter().filter(|entry| entry.reason.is_some()).count();
        Some((jobs.len() - waiting, waiting))
    }

    pub fn on_cluster(&mut self, result: Result<Cluster, String>) {
        self.cluster.update(result);
        let Some(Cluster { nodes, .. }) = self.cluster.current() else {
            return;
        };
        self.homes.set_nodes(nodes);
        self.completed
            .retain(|(at, _)| at.elapsed().as_secs() <= 60);
        self.completed
            .push_back((Instant::now(), self.homes.completed()));
        let sum = |value: fn(&Resources) -> f64| {
            let all = nodes.iter().filter_map(|node| node.resources.as_ref());
            all.map(value).reduce(|a, b| a + b).unwrap_or(f64::NAN)
        };
        let sample = [
            sum(|it| it.running),
            sum(|it| it.cpus.into()),
            sum(|it| it.memory_used as f64),
            sum(|it| it.memory_total as f64),
            sum(|it| it.guests.into()),
            self.job_counts()
                .map_or(f64::NAN, |(_, waiting)| waiting as f64),
            (self.homes.completed() - self.completed[0].1) as f64,
        ];
        self.history.add(now_ms() / 1000, sample);
    }
}

/// The model, shared between threads. No thread performs I/O while it holds the lock.
#[derive(Clone, Default)]
pub struct Shared(Arc<Mutex<Model>>);

impl Shared {
    /// The node that is queried.
    pub fn paths(&self) -> Paths {
        let followed = self.lock().followed.clone();
        followed.unwrap_or_else(Paths::from_env)
    }

    pub fn lock(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
