//! The thread of node 1 that admits nodes and carries out the policy. The others send it [`Event`]s.

mod cluster;
mod nodes;
mod relayed;
mod status;

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use super::file::Written;
use super::jobs::{Jobs, News};
use super::members::{Member, Members, Stage};
use super::messages::{Action, Cause, Orders, Report};
use super::policy::{self, Deadline, Failure, Halt, Limits, Policy, View};
use super::relay::{Relay, State};
use super::sbatch::Reply;
use super::waiting::{self, Demand, Server};
use crate::config::{Paths, joining, save};
pub use cluster::{Access, Cluster, FirstNode, Lack, Options, Test};
pub use relayed::INTERRUPTED;
use status::Status;

const INTERVAL: Duration = Duration::from_secs(1);
/// A longer pause means that this process was stopped.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// How long the nodes get to exit when the command has ended, and to drain for `mos down`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

pub enum Event {
    Report(Report, Sender<Orders>),
    /// The connection of this instance was closed.
    Closed(u64),
    Tested(u64, io::Result<Option<Lack>>),
    Slurm(Reply),
    Demand(Demand),
    /// The stream between node 1 and the relay has ended, in order or with this error.
    RelayEnded(Result<(), String>),
    Stop,
}

pub struct Manager {
    options: Options,
    paths: Paths,
    /// Until the cluster ends.
    first: Option<Box<dyn FirstNode>>,
    test: Test,
    join_command: String,
    file: Option<Written>,
    relay: Option<Relay>,
    events: Sender<Event>,
    /// Gets one message: that the cluster can be used, or why not.
    started: Option<Sender<io::Result<()>>>,
    epoch: Instant,
    members: Members,
    jobs: Option<Jobs>,
    policy: Policy,
    waiting: waiting::Handle,
    demand: Demand,
    has_had_node: bool,
    status: Status,
    /// When the cluster ends at the latest.
    stops_at: Option<Instant>,
}

impl Manager {
    pub fn new(
        options: Options,
        cluster: Cluster,
        events: Sender<Event>,
        started: Sender<io::Result<()>>,
    ) -> io::Result<Manager> {
        let (paths, access) = (cluster.paths, cluster.access);
        let slurm = access.runner;
        let limits = Limits {
            jobs: slurm
                .as_ref()
                .map_or(0, |_| options.jobs.unwrap_or(1).into()),
            cpu_seconds: options.cpu_hours.map_or(f64::INFINITY, |it| it * 3600.0),
            idle_s: options.idle_timeout.as_secs_f64(),
        };
        Ok(Manager {
            members: Members::new(cluster.hostname),
            join_command: access.join_command,
            jobs: slurm.map(|it| Jobs::new(it, events.clone())),
            policy: Policy::new(limits),
            waiting: waiting::start(&paths, options.has_command, events.clone())?,
            status: Status::new(&paths),
            first: Some(cluster.first),
            test: cluster.test,
            file: access.file,
            relay: access.relay,
            started: Some(started),
            epoch: Instant::now(),
            demand: Demand::default(),
            has_had_node: false,
            stops_at: None,
            options,
            paths,
            events,
        })
    }

    /// Returns after [`Event::Stop`], when no job remains.
    pub fn run(mut self, events: &Receiver<Event>) {
        if self.jobs.is_none() {
            let command = &self.join_command;
            eprintln!("mos up: to add a machine, run this on it: {command} [--time-limit TIME]");
            self.on_request_accepted();
        }
        let mut ticked = Instant::now() - INTERVAL;
        while !self.has_stopped() {
            let event = events.recv_timeout(INTERVAL.saturating_sub(ticked.elapsed()));
            // The next command of Slurm can start.
            let is_urgent = matches!(event, Ok(Event::Slurm(_) | Event::Tested(..)));
            if ticked.elapsed() > MAX_PAUSE {
                self.excuse_silence();
            }
            if let Ok(event) = event {
                self.on_event(event);
            }
            if is_urgent || ticked.elapsed() >= INTERVAL {
                ticked = Instant::now();
                self.tick();
            }
        }
        // A node of a kept cluster may still have guests, and exits by itself.
        let draining = self
            .members
            .all
            .values()
            .filter(|_| !self.options.has_command);
        let spared = Vec::from_iter(draining.filter_map(|it| it.report.job.clone()));
        if let Some(Err(error)) = self.jobs.as_mut().map(|it| it.finish(&spared)) {
            eprintln!("mos up: {error}");
        }
        self.end_relay(events);
        self.waiting.stop();
    }

    fn has_stopped(&self) -> bool {
        let is_over =
            |at| self.members.all.is_empty() || Instant::now() >= at && !self.is_relay_needed();
        self.stops_at.is_some_and(is_over) && !self.jobs.as_ref().is_some_and(Jobs::is_busy)
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Report(report, reply) => drop(reply.send(self.on_report(report))),
            Event::Closed(instance) => {
                if let Some(member) = self.members.all.get_mut(&instance) {
                    member.closed_at = Some(Instant::now());
                }
            }
            Event::Tested(instance, result) => self.on_tested(instance, result),
            Event::Slurm(reply) => {
                let news = self.jobs.as_mut().map(|it| it.on_reply(reply));
                news.into_iter().flatten().for_each(|it| self.on_news(it));
            }
            Event::Demand(demand) => self.demand = demand,
            Event::RelayEnded(result) => {
                self.on_relay_ended(result);
                self.on_relay_lost();
            }
            Event::Stop => self.stop(),
        }
    }

    fn on_news(&mut self, news: News) {
        match news {
            News::Failure(failure, why) => self.on_failure(failure, &why),
            News::Unusable(why) => {
                self.jobs.iter_mut().for_each(Jobs::cancel_queued);
                self.give_up(&why);
            }
            News::Warning(why) => {
                self.status.warn(&why);
                self.on_request_accepted();
            }
            News::Queued(cpus) if !self.has_had_node && self.policy.halt().is_none() => {
                self.plan(cpus);
                self.on_request_accepted();
            }
            News::Queued(_) => {}
        }
    }

    /// A kept cluster is usable from now on. Its programs wait for the first node.
    fn on_request_accepted(&mut self) {
        if let Some(started) = self.started.take_if(|_| !self.options.has_command) {
            let _ = started.send(Ok(()));
        }
    }

    fn on_failure(&mut self, failure: Failure, why: &str) {
        let has_jobs = self.jobs.as_ref().is_some_and(|it| !it.is_empty());
        self.policy
            .on_failure(failure, has_jobs, self.seconds(Instant::now()));
        match self.policy.halt() {
            Some(Halt::Failures) => self.give_up(why),
            _ => self.status.warn(why),
        }
    }

    fn give_up(&mut self, why: &str) {
        self.policy.give_up();
        match self.started.take() {
            Some(started) => drop(started.send(Err(io::Error::other(why.to_owned())))),
            None if self.stops_at.is_none() && !self.has_failed_to_start() => self.status.warn(why),
            None => {}
        }
    }

    fn has_failed_to_start(&self) -> bool {
        self.options.has_command && !self.has_had_node && self.started.is_none()
    }

    /// Sizes pools for all jobs, given the CPUs of one.
    fn plan(&mut self, cpus: u32) {
        let jobs = self.options.jobs.or(self.jobs.as_ref().map(|_| 1));
        let planned = cpus.saturating_mul(jobs.unwrap_or(0).into());
        if joining::planned_cpus(&self.paths) != Some(planned)
            && let Err(error) = save(&joining::file(&self.paths), &format!("{planned}\n"), 0o644)
        {
            self.status.warn(&error.to_string());
        }
    }

    fn stop(&mut self) {
        self.file = None;
        self.jobs.iter_mut().for_each(Jobs::cancel_queued);
        self.jobs.iter_mut().for_each(|it| it.advance(false));
        let (action, timeout) = match self.options.has_command {
            true => (Action::Exit(None), EXIT_TIMEOUT),
            false => (Action::Drain(Cause::ClusterEnds), DRAIN_TIMEOUT),
        };
        if let Some(first) = self.first.as_ref().filter(|_| self.options.has_command) {
            first.await_jobs();
        }
        // A temporary node 1 ends first, so that it does not report the others as lost. But a relay
        // is reached through its link process.
        self.first.take_if(|_| self.relay.is_none());
        for member in self.members.all.values_mut() {
            member.action = action.clone();
        }
        self.stops_at = Some(Instant::now() + timeout);
    }

    fn seconds(&self, at: Instant) -> f64 {
        at.saturating_duration_since(self.epoch).as_secs_f64()
    }

    fn tick(&mut self) {
        self.watch_relay();
        if self.stops_at.is_some() || self.relay_is(State::Lost) {
            if self.is_relay_needed() {
                self.remove_lost();
                self.show_status();
            }
            return self.waiting.update(Vec::new(), None);
        }
        self.revive_mosd();
        self.remove_lost();
        let nodes = Vec::from_iter(self.members.all.values().filter_map(|it| self.describe(it)));
        self.status.check_deadlines(&nodes);
        let decision = self.policy.decide(&View {
            now: self.seconds(Instant::now()),
            demand_at_home: match self.has_had_node {
                true => (self.demand.computing + self.demand.frozen) as f64,
                false => f64::INFINITY,
            },
            pending: self.jobs.as_ref().map_or(0, Jobs::pending),
            nodes: &nodes,
        });
        for (instance, member) in &mut self.members.all {
            member.order(
                decision
                    .drains
                    .iter()
                    .find(|it| it.0 == *instance)
                    .map(|it| it.1),
            );
        }
        if let Some(jobs) = &mut self.jobs {
            if decision.cancels_pending {
                jobs.cancel_queued();
            }
            jobs.advance(decision.submissions > 0);
        }
        let servers = self.members.all.values().filter(|it| it.takes_guests());
        let servers = servers.map(|it| Server {
            address: it.address(),
            cpus: it.report.cpus.into(),
            usage: it.report.usage,
        });
        self.waiting
            .update(servers.collect(), Some(self.policy.has_work()));
        self.show_status();
    }

    fn describe(&self, member: &Member) -> Option<policy::Node> {
        let Stage::Usable(wait) = member.stage else {
            return None;
        };
        let (report, at) = (&member.report, self.seconds(member.reported_at));
        Some(policy::Node {
            id: report.instance,
            cpus: report.cpus.into(),
            load: f64::from(report.usage.running) / 100.0,
            deadline: Deadline {
                started_s: at - report.elapsed.as_secs_f64(),
                ends_s: report
                    .time_left
                    .map_or(f64::INFINITY, |it| at + it.as_secs_f64()),
                transfer_s: report.usage.transfer.as_secs_f64(),
            },
            wait_s: wait.map(|it| it.as_secs_f64()),
            is_leaving: member.is_leaving(),
        })
    }
}
