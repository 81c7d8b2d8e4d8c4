//! mosd's part in batch jobs: admission on the target node, and placement on the caller's node.
//!
//! Each live caller has at most one placement. A restart of mosd forgets the placements; the jobs
//! keep running, and never migrate.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use crate::balance::Links;
use crate::config::{BatchConf, Config, Member, journal};
use crate::node::cluster::Membership;
use crate::sys::ids::Pid;
use crate::sys::socket::Peer;
use crate::sys::{process, spawn, unix};
use crate::wire::batch::{Answer, Query};
use crate::wire::frame;
use crate::wire::load::Load;
use crate::wire::node::Verdict;

/// How long a new job takes to show in a node's smoothed load.
const LOAD_DELAY: Duration = Duration::from_secs(5);

/// The flags by which a node's load report announces its settings.
pub fn load_flags(conf: BatchConf) -> u16 {
    match (conf.accept, conf.root) {
        (false, _) => 0,
        (true, false) => Load::BATCH,
        (true, true) => Load::BATCH | Load::ROOT_BATCH,
    }
}

/// Why a mosd of user `owner` refuses a job of user `uid`.
fn refusal(conf: BatchConf, origin: Option<Member>, uid: u32, owner: u32) -> Option<&'static str> {
    if origin != Some(Member::Own) {
        Some("it accepts batch jobs only from its own cluster")
    } else if !conf.accept {
        Some(
            "it does not accept batch jobs; its administrator can set \"accept yes\" in batch.conf",
        )
    } else if owner != 0 && uid != owner {
        Some("it accepts batch jobs only from the user who started its mosd")
    } else if uid == 0 && !conf.root {
        Some(
            "it does not accept root's batch jobs; its administrator can set \"root yes\" in batch.conf",
        )
    } else {
        None
    }
}

/// Starts a relay on a connection that node `from` authenticated for `uid`, or refuses the job.
/// `blocked` is the reason why this node takes no work at present, if any. Returns the relay's pid.
pub fn admit(
    config: &Config,
    mut stream: TcpStream,
    from: Ipv4Addr,
    uid: u32,
    blocked: Option<String>,
) -> io::Result<Option<Pid>> {
    let refusal = refusal(config.batch, config.member(from), uid, unix::euid());
    if let Some(why) = refusal.map(str::to_owned).or(blocked) {
        log::info!("batch job of user {uid} from {from} refused: {why}");
        stream.write_all(&frame::to_frame(&Verdict::Refuse(why)))?;
        return Ok(None);
    }
    if config.log_mosrun {
        journal::note(
            &config.paths,
            &format!("user {uid} of {from} starts a batch job"),
        );
    }
    stream.set_nonblocking(false)?;
    let relay = spawn::same_binary("mos-relay", &[&uid.to_string()], vec![stream.into()])?;
    Ok(Some(Pid(relay.id() as i32)))
}

/// The jobs that this node has placed, by their caller's pid. Load reports alone lag too much to
/// spread a burst.
#[derive(Default)]
pub struct Placements(HashMap<Pid, Placement>);

struct Placement {
    node: Ipv4Addr,
    megabytes: u32,
    since: Instant,
}

/// A node's last load report.
struct Report {
    node: Ipv4Addr,
    load: Load,
    age: Duration,
}

impl Placements {
    pub fn answer(
        &mut self,
        query: Query,
        caller: Peer,
        config: &Config,
        gossip: &Membership,
        links: &Links,
    ) -> Answer {
        let now = Instant::now();
        let report = |node| {
            let known = gossip.report(node, now)?;
            Some(Report {
                node,
                load: known.info,
                age: Duration::from_millis(known.age),
            })
        };
        match query {
            Query::Candidates => {
                let flag = if caller.uid == 0 {
                    Load::ROOT_BATCH
                } else {
                    Load::BATCH
                };
                let alive = config.map.nodes().filter(|node| gossip.is_alive(*node));
                let accepts = |it: &Report| it.load.flags & flag != 0 && !it.load.blocked();
                Answer::Candidates(
                    alive
                        .filter_map(report)
                        .filter(accepts)
                        .map(|it| it.node)
                        .collect(),
                )
            }
            Query::Choose { nodes, megabytes } => {
                self.0
                    .retain(|pid, _| *pid != Pid(caller.pid) && process::exists(pid.0));
                let mut reports: Vec<Report> = nodes.into_iter().filter_map(report).collect();
                for Report { node, load, .. } in &mut reports {
                    let speed = links.speed_for(config.address, *node, load.speed);
                    if speed != load.speed {
                        (load.load, load.speed) =
                            (Load::standardized(load.running(), speed, load.cpus), speed);
                    }
                }
                self.choose(Pid(caller.pid), megabytes, &reports, now)
            }
        }
    }

    fn choose(&mut self, pid: Pid, megabytes: u32, reports: &[Report], now: Instant) -> Answer {
        let mut by_node: HashMap<Ipv4Addr, Vec<&Placement>> = HashMap::new();
        for job in self.0.values() {
            by_node.entry(job.node).or_default().push(job);
        }
        let costs = reports.iter().filter_map(|report| {
            let jobs = by_node.get(&report.node).map_or(&[][..], Vec::as_slice);
            Some((report.cost(jobs, megabytes, now)?, report.node))
        });
        let too_small = |it: &Report| !it.load.unknown() && it.load.mem_total < megabytes;
        match costs.min_by_key(|(cost, _)| *cost) {
            Some((_, node)) => {
                self.0.insert(
                    pid,
                    Placement {
                        node,
                        megabytes,
                        since: now,
                    },
                );
                Answer::Chosen(node)
            }
            None if !reports.is_empty() && reports.iter().all(too_small) => Answer::TooLarge,
            None => Answer::Wait,
        }
    }
}

impl Report {
    /// The relative run time of one more job, then the resulting utilisation; `None` if it does not fit.
    fn cost(&self, jobs: &[&Placement], megabytes: u32, now: Instant) -> Option<(u64, u64)> {
        let load = &self.load;
        let (mut running, mut free, mut unreserved) =
            (u64::from(load.running()), load.mem_free, load.mem_total);
        for job in jobs {
            unreserved = unreserved.saturating_sub(job.megabytes);
            if now - job.since < self.age + LOAD_DELAY {
                running += 100;
                free = free.saturating_sub(job.megabytes);
            }
        }
        // A job that waits for I/O does not show in the load, but still counts.
        let running = running.max(100 * jobs.len() as u64) + 100;
        let per_mille = running * 10 / u64::from(load.cpus.max(1));
        let time =
            per_mille.max(1000) * u64::from(Load::STANDARD_SPEED) / u64::from(load.speed.max(1));
        (free.min(unreserved) >= megabytes).then_some((time, per_mille))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8, cpus: u16, running: u32) -> Report {
        let speed = Load::STANDARD_SPEED;
        let load = Load::standardized(running * 100, speed, cpus);
        Report {
            node: Ipv4Addr::new(10, 0, 0, number),
            load: Load {
                speed,
                cpus,
                load,
                mem_total: 1000,
                mem_free: 900,
                ..Load::default()
            },
            age: Duration::ZERO,
        }
    }

    #[test]
    fn a_burst_fills_the_free_cpus() {
        let (mut placed, now) = (Placements::default(), Instant::now());
        let nodes = [node(1, 2, 0), node(2, 4, 3), node(3, 4, 0)];
        for pid in 0..7 {
            placed.choose(Pid(pid), 0, &nodes, now);
        }
        let jobs = nodes.map(|it| placed.0.values().filter(|job| job.node == it.node).count());
        assert_eq!(jobs, [2, 1, 4]);
    }

    #[test]
    fn declared_memory_stays_reserved() {
        let (mut placed, now) = (Placements::default(), Instant::now());
        let nodes = [node(1, 8, 0)];
        assert_eq!(
            placed.choose(Pid(1), 600, &nodes, now),
            Answer::Chosen(nodes[0].node)
        );
        assert_eq!(
            placed.choose(Pid(2), 600, &nodes, now + 2 * LOAD_DELAY),
            Answer::Wait
        );
        assert_eq!(placed.choose(Pid(2), 1001, &nodes, now), Answer::TooLarge);
    }

    #[test]
    fn other_clusters_and_other_users_of_a_private_cluster_are_refused() {
        let conf = BatchConf {
            accept: true,
            root: true,
        };
        assert!(refusal(conf, None, 7, 0).is_some());
        let admitted = [0, 7, 8].map(|uid| refusal(conf, Some(Member::Own), uid, 7).is_none());
        assert_eq!(admitted, [false, true, false]);
    }
}
