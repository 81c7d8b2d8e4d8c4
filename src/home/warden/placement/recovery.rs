//! Decides which nodes a process may resume on after it has lost its host, and when to give it up.
//! mosd chooses among them. No I/O.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::outage::NETWORK_TIMEOUT;
use crate::sys::timeout::scaled;
use crate::wire::refuge::{Home, Nodes, Request};

/// A process is recovered at most this often within [`LOSS_WINDOW`].
const MAX_LOSSES: usize = 10;
const LOSS_WINDOW: Duration = Duration::from_secs(600);
/// In its whole life, since it may take long to grow again.
const MAX_OOM_KILLS: u32 = 3;
const MAX_FAILED_WRITES: u32 = 3;
/// A recovery is given up after this many final failures, once they span the network timeout.
const MAX_FAILURES: u32 = 10;
/// How long load reports may miss a failure.
const REPORT_DELAY: Duration = Duration::from_secs(15);
/// The pause after every node has been tried.
const RETRY: Duration = Duration::from_secs(2);

/// What is known when a process first asks for its recovery.
#[derive(Clone, Copy)]
pub struct Loss {
    pub node: Option<Ipv4Addr>,
    pub is_out_of_memory: bool,
    /// A deferred write has failed, and would again on any server.
    pub has_failed_write: bool,
    pub is_locked: bool,
    pub needs_mb: u64,
}

/// An attempt that has failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("it could not resume on {node}: {why}")]
pub(crate) struct Failure {
    /// As messages name it.
    pub node: String,
    pub why: String,
    /// Neither another node nor free memory would help.
    pub is_final: bool,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum GiveUp {
    #[error("it has been lost too often")]
    TooOften,
    #[error("it has run out of memory again and again")]
    OutOfMemory,
    #[error("no node has accepted it, with its {0} MB of memory")]
    NoNode(u64),
    #[error(transparent)]
    Failed(Failure),
    #[error("it was told to terminate while it had no node")]
    Cancelled,
    #[error("its recovery point was discarded to free memory at home")]
    Discarded,
    #[error("its last writes cannot be undone, because the job may have read them from {0}")]
    Followed(String),
}

#[derive(Default)]
pub struct Recoveries {
    histories: HashMap<Pid, History>,
    pending: HashMap<Pid, Pending>,
    /// When each node last lost a process.
    failures: HashMap<Ipv4Addr, Instant>,
}

#[derive(Default)]
struct History {
    losses: Vec<Instant>,
    oom_kills: u32,
    failed_writes: u32,
}

struct Pending {
    loss: Loss,
    prefers_home: bool,
    tried: Vec<Ipv4Addr>,
    /// Set once every node has been tried.
    retry_at: Option<Instant>,
    deadline: Instant,
    /// The first final failure, or else the first of any kind.
    failure: Option<Failure>,
    /// The time of the first final failure, and their number.
    final_failures: Option<(Instant, u32)>,
}

impl Recoveries {
    pub fn is_pending(&self, pid: Pid) -> bool {
        self.pending.contains_key(&pid)
    }

    pub(crate) fn pending_pids(&self) -> impl Iterator<Item = Pid> {
        self.pending.keys().copied()
    }

    pub fn is_paused(&self, pid: Pid, now: Instant) -> bool {
        self.pending
            .get(&pid)
            .is_some_and(|it| it.retry_at > Some(now))
    }

    pub fn count_waiting(&self) -> usize {
        self.pending
            .values()
            .filter(|it| it.retry_at.is_some())
            .count()
    }

    /// The state as mosps shows it.
    pub fn describe(&self, pid: Pid) -> Option<String> {
        let pending = self.pending.get(&pid)?;
        let needs_mb = pending.loss.needs_mb;
        Some(match (pending.retry_at, &pending.failure) {
            (None, _) => "it is being recovered".to_owned(),
            (_, None) => format!("its recovery waits for a node with {needs_mb} MB of free memory"),
            (_, Some(failure)) => {
                format!("its recovery waits for a node that can take its {needs_mb} MB; {failure}")
            }
        })
    }

    pub(crate) fn on_failure(&mut self, pid: Pid, failure: Failure, now: Instant) {
        let Some(pending) = self.pending.get_mut(&pid) else {
            return;
        };
        if failure.is_final {
            let (since, count) = pending.final_failures.get_or_insert((now, 0));
            *count += 1;
            if *count >= MAX_FAILURES && now - *since >= scaled(NETWORK_TIMEOUT) {
                pending.deadline = now;
            }
        }
        if pending
            .failure
            .as_ref()
            .is_none_or(|it| failure.is_final && !it.is_final)
        {
            pending.failure = Some(failure);
        }
    }

    /// The process waits up to `timeout` for a node.
    pub fn begin(
        &mut self,
        pid: Pid,
        loss: Loss,
        now: Instant,
        timeout: Duration,
    ) -> Result<(), GiveUp> {
        let failed = loss.node.filter(|_| !loss.has_failed_write);
        self.failures.extend(failed.map(|node| (node, now)));
        let history = self.histories.entry(pid).or_default();
        history.losses.retain(|at| now - *at < LOSS_WINDOW);
        history.losses.push(now);
        history.oom_kills += u32::from(loss.is_out_of_memory);
        history.failed_writes += u32::from(loss.has_failed_write);
        if history.oom_kills > MAX_OOM_KILLS {
            return Err(GiveUp::OutOfMemory);
        } else if history.losses.len() > MAX_LOSSES || history.failed_writes > MAX_FAILED_WRITES {
            return Err(GiveUp::TooOften);
        }
        let pending = Pending {
            loss,
            // It may be unable to run as a guest at all.
            prefers_home: loss.is_locked
                || loss.has_failed_write
                || history.losses.len() > MAX_LOSSES / 2,
            tried: Vec::new(),
            retry_at: None,
            failure: None,
            final_failures: None,
            // The node has just freed all that the process could get.
            deadline: now
                + if loss.is_out_of_memory {
                    timeout.min(REPORT_DELAY)
                } else {
                    timeout
                },
        };
        self.pending.insert(pid, pending);
        Ok(())
    }

    /// The node for the next attempt, or `None` if the process must wait. It may take `home_room_mb`
    /// at home.
    pub(crate) fn next(
        &mut self,
        pid: Pid,
        home_room_mb: u64,
        choose: impl FnOnce(&Request) -> Option<Ipv4Addr>,
        now: Instant,
    ) -> Result<Option<Ipv4Addr>, GiveUp> {
        self.failures.retain(|_, at| now - *at < REPORT_DELAY);
        let choice = self.request(pid, home_room_mb).and_then(|it| choose(&it));
        match (self.pending.get_mut(&pid), choice) {
            (Some(pending), Some(node)) => pending.tried.push(node),
            (Some(pending), None) if now >= pending.deadline => {
                let no_node = GiveUp::NoNode(pending.loss.needs_mb);
                return Err(pending.failure.clone().map_or(no_node, GiveUp::Failed));
            }
            (Some(pending), None) => {
                (pending.tried, pending.retry_at) = (Vec::new(), Some(now + RETRY))
            }
            (None, _) => {}
        }
        Ok(choice)
    }

    fn request(&self, pid: Pid, room_mb: u64) -> Option<Request> {
        let pending = self.pending.get(&pid)?;
        let loss = pending.loss;
        let home = Home {
            room_mb,
            is_preferred: pending.prefers_home,
            exhausted: loss.node.filter(|_| loss.is_out_of_memory),
        };
        Some(Request {
            nodes: Nodes::Except(pending.tried.clone()),
            failed: self.failures.keys().copied().collect(),
            home: (home.exhausted.is_some() == loss.is_out_of_memory).then_some(home),
            ..Request::new(pid, loss.needs_mb)
        })
    }

    /// The process runs again. Returns its loss, if it was being recovered.
    pub fn finish(&mut self, pid: Pid) -> Option<Loss> {
        self.pending.remove(&pid).map(|it| it.loss)
    }

    pub fn forget(&mut self, pid: Pid) {
        self.histories.remove(&pid);
        self.pending.remove(&pid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::{Balancer, Costs, Link, Site};
    use crate::wire::load::Load;

    const TIMEOUT: Duration = Duration::from_secs(100);
    const LOSS: Loss = Loss {
        node: Some(node(2)),
        is_out_of_memory: false,
        has_failed_write: false,
        is_locked: false,
        needs_mb: 400,
    };

    const fn node(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, number)
    }

    /// It has room for two processes of the size of [`LOSS`].
    fn server(number: u8) -> Site {
        let load = Load {
            speed: Load::STANDARD_SPEED,
            cpus: 1,
            mem_total: 1000,
            mem_free: 900,
            ..Load::default()
        };
        Site::new(node(number), &load)
    }

    /// A warden's recoveries and its mosd.
    struct Job {
        recoveries: Recoveries,
        mosd: Balancer,
        servers: Vec<Site>,
        home_room_mb: u64,
    }

    impl Default for Job {
        /// Home has room for one process.
        fn default() -> Job {
            Job {
                recoveries: Recoveries::default(),
                mosd: Balancer::new(Costs::default()),
                servers: [2, 3, 4].map(server).into(),
                home_room_mb: 500,
            }
        }
    }

    impl Job {
        fn begin(&mut self, pid: i32, loss: Loss, now: Instant) {
            self.recoveries.begin(Pid(pid), loss, now, TIMEOUT).unwrap();
        }

        fn next(&mut self, pid: i32, now: Instant) -> Result<Option<u8>, GiveUp> {
            let choose = |it: &Request| self.mosd.refuge(node(1), it, &self.servers, 0);
            let node = (self.recoveries).next(Pid(pid), self.home_room_mb, choose, now)?;
            Ok(node.map(|it| it.octets()[3]))
        }
    }

    fn attempts(loss: Loss) -> Vec<u8> {
        let (mut job, now) = (Job::default(), Instant::now());
        job.begin(1, loss, now);
        std::iter::from_fn(|| job.next(1, now).unwrap()).collect()
    }

    #[test]
    fn healthy_servers_come_first() {
        assert_eq!(attempts(LOSS), [3, 4, 1, 2]);
        assert_eq!(
            attempts(Loss {
                is_locked: true,
                ..LOSS
            }),
            [1, 3, 4, 2]
        );
        assert_eq!(
            attempts(Loss {
                needs_mb: 600,
                ..LOSS
            }),
            [3, 4, 2]
        );
    }

    #[test]
    fn processes_are_spread_and_wait_for_memory() {
        let (mut job, now) = (Job::default(), Instant::now());
        let nodes = (1..=8).filter_map(|pid| {
            job.begin(pid, LOSS, now);
            job.next(pid, now).unwrap()
        });
        assert_eq!(Vec::from_iter(nodes), [3, 4, 3, 4, 1, 2, 2]);
        assert!(job.recoveries.is_paused(Pid(8), now));
        assert_eq!(job.next(8, now + TIMEOUT), Err(GiveUp::NoNode(400)));
    }

    #[test]
    fn a_slow_link_is_used_once_it_saves_more_than_the_transfer_takes() {
        let link = Some(Link {
            round_trip_s: 0.025,
            mb_per_s: 6.0,
        });
        let nodes = |needs_mb| {
            let (mut job, now) = (Job::default(), Instant::now());
            (job.servers, job.home_room_mb) = ([3, 4].map(server).into(), 0);
            job.mosd.links.set(node(3), link);
            [1, 2, 3].map(|pid| {
                job.begin(pid, Loss { needs_mb, ..LOSS }, now);
                job.next(pid, now).unwrap().unwrap()
            })
        };
        assert_eq!(nodes(10), [4, 3, 4]);
        assert_eq!(nodes(90), [4, 4, 3]);
        assert_eq!(nodes(200), [4, 4, 4]);
    }

    /// How long a recovery lasts if each attempt fails, and why it is given up.
    fn keep_failing(is_final_at_home: bool) -> (Duration, GiveUp) {
        let (mut job, start) = (Job::default(), Instant::now());
        job.begin(1, LOSS, start);
        let mut now = start;
        loop {
            match job.next(1, now) {
                Ok(Some(number)) => {
                    let failure = Failure {
                        node: node(number).to_string(),
                        why: "broken".to_owned(),
                        is_final: number == 1 && is_final_at_home,
                    };
                    job.recoveries.on_failure(Pid(1), failure, now);
                }
                Ok(None) => {
                    assert!(
                        job.recoveries
                            .describe(Pid(1))
                            .unwrap()
                            .ends_with(": broken")
                    );
                    now += RETRY;
                }
                Err(why) => return (now - start, why),
            }
        }
    }

    #[test]
    fn a_recovery_that_keeps_failing_ends_with_the_cause() {
        let (time, why) = keep_failing(true);
        assert_eq!(time.as_secs(), 46);
        assert_eq!(why.to_string(), "it could not resume on 10.0.0.1: broken");
        let (time, why) = keep_failing(false);
        assert_eq!(time, TIMEOUT);
        assert_eq!(why.to_string(), "it could not resume on 10.0.0.3: broken");
    }

    #[test]
    fn a_failed_write_is_repeated_at_home_and_not_for_ever() {
        let loss = Loss {
            has_failed_write: true,
            ..LOSS
        };
        assert_eq!(attempts(loss), [1, 2, 3, 4]);
        let (mut recoveries, now) = (Recoveries::default(), Instant::now());
        let results =
            [0, 1, 2, 3].map(|n| recoveries.begin(Pid(1), loss, now + n * LOSS_WINDOW, TIMEOUT));
        assert_eq!(results, [Ok(()), Ok(()), Ok(()), Err(GiveUp::TooOften)]);
    }

    #[test]
    fn a_process_that_exhausts_memory_stays_away_from_home() {
        let loss = Loss {
            is_out_of_memory: true,
            is_locked: true,
            ..LOSS
        };
        assert_eq!(attempts(loss), [3, 4, 2]);
        let (mut recoveries, now) = (Recoveries::default(), Instant::now());
        let results =
            [0, 1, 2, 3].map(|n| recoveries.begin(Pid(1), loss, now + n * LOSS_WINDOW, TIMEOUT));
        assert_eq!(results, [Ok(()), Ok(()), Ok(()), Err(GiveUp::OutOfMemory)]);
    }
}
