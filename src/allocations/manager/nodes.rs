//! How the manager admits, tests and removes nodes.

use std::io;
use std::time::{Duration, Instant};

use super::status::count;
use super::{Event, Lack, Manager};
use crate::allocations::members::{Member, Stage};
use crate::allocations::messages::{Action, Orders, Report, State};
use crate::allocations::mosd;
use crate::allocations::policy::jobs::Fate;
use crate::config::MosrunConf;
use crate::config::joining::{MAX_NODES, RELAY};
use crate::link::control;

impl Manager {
    pub(super) fn on_report(&mut self, mut report: Report) -> Orders {
        let (instance, now) = (report.instance, self.now());
        if !self.members.all.contains_key(&instance) {
            let error = match report.number {
                _ if self.stops_at.is_some() => return Orders::exit(None),
                _ if (self.jobs.as_ref().zip(report.job.as_ref()))
                    .is_some_and(|(jobs, id)| !jobs.admits(id))
                    && report.number.is_none() =>
                {
                    return Orders::exit(None);
                }
                Some(_) => Some("it was unreachable for too long".into()),
                None => self.admit(report.clone()).err().map(|it| it.to_string()),
            };
            if error.is_some() {
                return Orders::exit(error);
            }
        }
        if let (Some(jobs), Some(id)) = (&mut self.jobs, &report.job) {
            jobs.on_heard(id, now);
            report.time_left = jobs.time_left_s(id, now).map(Duration::from_secs_f64);
        }
        let state = report.state.clone();
        if let Some(member) = self.members.all.get_mut(&instance) {
            (member.report, member.reported_at, member.closed_at) = (report, Instant::now(), None);
        }
        match state {
            State::Running => self.begin_test(instance),
            State::Left(cause) => self.remove(instance, Ok(format!("has left: {cause}")), false),
            State::Failed(why) => self.remove(instance, Err(format!("has failed: {why}")), false),
            State::Starting | State::Draining(_) => {}
        }
        self.members
            .orders(instance)
            .unwrap_or_else(|| Orders::exit(None))
    }

    fn admit(&mut self, report: Report) -> io::Result<()> {
        let (instance, job) = (report.instance, report.job.clone());
        let (time_left_s, now) = (report.time_left.map(|it| it.as_secs_f64()), self.now());
        // An earlier run of a requeued job has ended, even if it could not report that.
        let is_same = |it: &&Member| job.is_some() && it.report.job == job;
        if let Some(old) = self
            .members
            .all
            .values()
            .find(is_same)
            .map(|it| it.report.instance)
        {
            self.remove(old, Err("was lost: its job was requeued".into()), false);
        }
        if !self.members.add(report, Instant::now()) {
            return Err(io::Error::other(format!("the limit is {MAX_NODES} nodes")));
        }
        let updated = self.write_maps();
        if updated.is_err() {
            self.members.remove(instance);
        } else if let (Some(jobs), Some(job)) = (&mut self.jobs, job) {
            jobs.on_connected(&job, time_left_s, now);
        }
        updated
    }

    pub(super) fn write_maps(&mut self) -> io::Result<()> {
        let hub = self.relay.as_ref().map(|it| (RELAY, it.route.clone()));
        let first = self.first.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        first.write_maps(self.members.slots(), hub)
    }

    fn begin_test(&mut self, instance: u64) {
        if let Some(member) = self.members.all.get_mut(&instance)
            && member.stage == Stage::Starting
        {
            let (paths, node, events) = (self.paths.clone(), member.address(), self.events.clone());
            let option = match self.options.has_command {
                true => "mos up --portable",
                false => "mos run --portable",
            };
            let test = self.test;
            let run =
                move || drop(events.send(Event::Tested(instance, test(&paths, node, option))));
            if std::thread::Builder::new().spawn(run).is_ok() {
                member.stage = Stage::Testing;
            }
        }
    }

    pub(super) fn on_tested(&mut self, instance: u64, result: io::Result<Option<Lack>>) {
        let Some(member) = self
            .members
            .all
            .get(&instance)
            .filter(|it| !it.is_leaving())
        else {
            return;
        };
        let now = self.now();
        let (label, cpus) = (self.members.label(member), member.report.cpus);
        let (conf, _) = MosrunConf::read_valid(&self.paths.mosrun());
        let is_portable = self.options.is_portable || conf.portable;
        let result = result.map(|lack| lack.filter(|_| !is_portable));
        let advice = |lack: &Lack| {
            let advice = &lack.advice;
            format!("{advice}; or request other nodes, as with sbatch's --constraint")
        };
        let rejection = match result {
            Ok(Some(lack)) if lack.is_basic && self.options.has_command => {
                if self.started.is_some() {
                    self.give_up(&format!("{label}: {}", advice(&lack)));
                }
                Some(advice(&lack))
            }
            Ok(lack) => {
                let cpus = count(cpus.into(), "CPU", "CPUs");
                self.status.note(&format!("{label} has joined with {cpus}"));
                if let Some(lack) = lack {
                    self.status.warn(&format!("{label}: {}", advice(&lack)));
                }
                None
            }
            Err(why) => Some(format!("the test migration has failed: {why}")),
        };
        let Some(member) = self.members.all.get_mut(&instance) else {
            return;
        };
        if rejection.is_some() {
            return member.action = Action::Exit(rejection);
        }
        let job = self.jobs.as_mut().zip(member.report.job.as_ref());
        member.stage =
            Stage::Usable(job.map(|(jobs, id)| Duration::from_secs_f64(jobs.on_usable(id, now))));
        if !self.has_had_node {
            self.has_had_node = true;
            self.plan(cpus.into());
            self.size_lock = None;
        }
        self.status.end_trouble();
        if let Some(started) = self.started.take() {
            let _ = started.send(Ok(()));
            self.status.set_quiet(self.options.is_quiet);
        }
    }

    /// `how` continues the sentence "The node ...". `may_remain`: its job may still be running.
    pub(super) fn remove(&mut self, instance: u64, how: Result<String, String>, may_remain: bool) {
        let Some(member) = self.members.remove(instance) else {
            return;
        };
        let now = self.now();
        let _ = control::report_lost(&self.paths, member.address());
        let job = self.jobs.as_mut().zip(member.report.job.as_ref());
        let is_submitted = job
            .map(|(jobs, id)| jobs.on_left(id, may_remain, now))
            .is_some();
        let (Ok(what) | Err(what)) = &how;
        let text = format!("{} {what}", self.members.label(&member));
        if self.stops_at.is_some() || self.has_failed_to_start() {
        } else if is_submitted && !matches!(member.stage, Stage::Usable(_)) {
            self.on_failure(&text);
        } else if how.is_err() {
            self.status.warn(&text);
        } else {
            self.status.note(&text);
        }
    }

    /// Ends the waits of the jobs that have processes on such nodes.
    pub(super) fn remove_lost(&mut self) {
        let suspects = self.members.all.values();
        let suspects = suspects.filter(|it| match self.fate(it) {
            Some(Fate::Running) => it.has_exited(),
            Some(fate) => fate == Fate::Lost,
            None => it.seems_lost(self.options.home_timeout),
        });
        for (instance, address) in
            Vec::from_iter(suspects.map(|it| (it.report.instance, it.address())))
        {
            if mosd::is_alive(&self.paths, address).is_ok_and(|it| !it) {
                self.remove(instance, Err("was lost".into()), true);
            }
        }
    }

    /// Processes outlive mosd, but no node can drain without it.
    pub(super) fn revive_mosd(&mut self) {
        let has_died = mosd::client(&self.paths)
            .is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused);
        if let Some(first) = self.first.as_ref().filter(|_| has_died) {
            self.status.warn(&match first.start_mosd() {
                Ok(()) => "mosd had died, and was restarted".into(),
                Err(why) => format!("mosd has died, and cannot be restarted: {why}"),
            });
        }
    }

    /// The nodes could not report while this process was stopped.
    pub(super) fn excuse_silence(&mut self) {
        let now = self.now();
        self.jobs.iter_mut().for_each(|it| it.excuse_silence(now));
        for member in self.members.all.values_mut() {
            let (report, pause) = (&mut member.report, member.reported_at.elapsed());
            report.elapsed += pause;
            report.time_left = report.time_left.map(|it| it.saturating_sub(pause));
            member.reported_at = Instant::now();
            member.closed_at = member.closed_at.and(Some(Instant::now()));
        }
    }
}
