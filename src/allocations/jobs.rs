//! The Slurm jobs of the cluster. One of Slurm's commands runs at a time, on a thread, because a
//! busy controller must not delay a drain.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use super::manager::Event;
use super::policy::Failure;
use super::relay::{Stream, ToRelay};
use super::sbatch::{Call, Listed, Listing, Reply, Slurm};

/// The interval between calls of squeue doubles within this range. There are none while all jobs
/// have joined.
const FIRST_POLL: Duration = Duration::from_secs(4);
const MAX_POLL: Duration = Duration::from_secs(60);

/// Where Slurm's commands run.
pub enum Runner {
    Local(Slurm),
    Relay(Arc<Stream>),
}

/// What the manager must know of a [`Reply`].
pub enum News {
    Failure(Failure, String),
    /// The options cannot work.
    Unusable(String),
    Warning(String),
    /// Slurm has listed a job with this many CPUs.
    Queued(u32),
}

struct Job {
    submitted: Instant,
    stage: Stage,
}

enum Stage {
    /// With what squeue has said.
    Queued(Option<Listed>),
    Connected,
    Usable,
}

pub struct Jobs {
    runner: Runner,
    events: Sender<Event>,
    all: BTreeMap<String, Job>,
    to_cancel: Vec<String>,
    /// Jobs whose output may still appear.
    cancelled: Vec<String>,
    is_busy: bool,
    is_submitting: bool,
    next_poll: Instant,
    poll_interval: Duration,
}

impl Jobs {
    pub fn new(runner: Runner, events: Sender<Event>) -> Jobs {
        Jobs {
            runner,
            events,
            all: BTreeMap::new(),
            to_cancel: Vec::new(),
            cancelled: Vec::new(),
            is_busy: false,
            is_submitting: false,
            next_poll: Instant::now(),
            poll_interval: FIRST_POLL,
        }
    }

    /// Whether a command is running on this machine.
    pub fn is_busy(&self) -> bool {
        self.is_busy && matches!(self.runner, Runner::Local(_))
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The jobs that are no usable nodes yet.
    pub fn pending(&self) -> usize {
        let pending = self
            .all
            .values()
            .filter(|it| !matches!(it.stage, Stage::Usable));
        pending.count() + usize::from(self.is_submitting)
    }

    /// Slurm's reasons for the pending jobs, with the number of each, and the earliest start.
    pub fn reasons(&self) -> (BTreeMap<&str, usize>, Option<&str>) {
        let listed = self.all.values().filter_map(|job| match &job.stage {
            Stage::Queued(Some(it)) if it.is_pending => Some(it),
            _ => None,
        });
        let mut reasons = BTreeMap::new();
        for it in listed.clone() {
            *reasons.entry(it.reason.as_str()).or_default() += 1;
        }
        (reasons, listed.filter_map(|it| it.start.as_deref()).min())
    }

    /// A job is unknown if it was requeued, or if sbatch has failed after submitting it.
    fn job(&mut self, id: &str) -> &mut Job {
        self.all.entry(id.into()).or_insert(Job {
            submitted: Instant::now(),
            stage: Stage::Queued(None),
        })
    }

    pub fn on_connected(&mut self, id: &str) {
        self.job(id).stage = Stage::Connected;
    }

    /// Returns the time since its submission.
    pub fn on_usable(&mut self, id: &str) -> Duration {
        let job = self.job(id);
        job.stage = Stage::Usable;
        job.submitted.elapsed()
    }

    /// `may_remain`: the node has not reported its end.
    pub fn on_left(&mut self, id: &str, may_remain: bool) {
        self.all.remove(id);
        match &self.runner {
            _ if may_remain => self.to_cancel.push(id.into()),
            Runner::Local(slurm) => drop(slurm.take_output(id)),
            Runner::Relay(relay) => relay.send(&ToRelay::Forget(id.into())),
        }
    }

    pub fn cancel_queued(&mut self) {
        let to_cancel = &mut self.to_cancel;
        self.all.retain(|id, job| {
            let is_queued = matches!(job.stage, Stage::Queued(_));
            to_cancel.extend(is_queued.then(|| id.clone()));
            !is_queued
        });
    }

    /// Starts the most urgent command, unless one is running.
    pub fn advance(&mut self, submits: bool) {
        let queued = (self.all.iter()).filter(|it| matches!(it.1.stage, Stage::Queued(_)));
        let queued = Vec::from_iter(queued.map(|it| it.0.clone()));
        if self.is_busy {
        } else if !self.to_cancel.is_empty() {
            if self.spawn(Call::Cancel(self.to_cancel.clone())) {
                self.cancelled.append(&mut self.to_cancel);
            }
        } else if submits {
            self.is_submitting = self.spawn(Call::Submit);
        } else if !queued.is_empty() && Instant::now() >= self.next_poll {
            self.spawn(Call::List(queued));
        }
    }

    fn spawn(&mut self, call: Call) -> bool {
        self.is_busy = match &self.runner {
            Runner::Local(slurm) => {
                let (slurm, events) = (slurm.clone(), self.events.clone());
                let run = move || drop(events.send(Event::Slurm(slurm.execute(call))));
                std::thread::Builder::new().spawn(run).is_ok()
            }
            Runner::Relay(relay) => {
                relay.send(&ToRelay::Slurm(call));
                true
            }
        };
        self.is_busy
    }

    pub fn on_reply(&mut self, reply: Reply) -> Vec<News> {
        (self.is_busy, self.is_submitting) = (false, false);
        if let Reply::Listed(_) = reply {
            self.next_poll = Instant::now() + self.poll_interval;
            self.poll_interval = MAX_POLL.min(2 * self.poll_interval);
        }
        match reply {
            Reply::Submitted(Ok((id, cluster))) => {
                if let Runner::Local(slurm) = &mut self.runner {
                    slurm.cluster = cluster;
                }
                // The user wants to know soon why a new job waits.
                self.next_poll = self.next_poll.min(Instant::now() + MAX_POLL / 4);
                if self.all.is_empty() {
                    self.poll_interval = FIRST_POLL;
                }
                self.job(&id);
                Vec::new()
            }
            Reply::Submitted(Err(why)) => vec![News::Failure(Failure::Rejected, why)],
            Reply::Listed(Ok(listed)) => self.on_listed(listed),
            Reply::Listed(Err(why)) | Reply::Cancelled(Err(why)) => {
                vec![News::Warning(why)]
            }
            Reply::Cancelled(Ok(())) => Vec::new(),
        }
    }

    fn on_listed(&mut self, mut listed: Listing) -> Vec<News> {
        let mut news = Vec::new();
        self.all.retain(|id, job| {
            let (Stage::Queued(known), Some(listed)) = (&mut job.stage, listed.remove(id)) else {
                return true;
            };
            news.push(match &listed {
                Ok(it) if it.is_multiple => News::Unusable(format!(
                    "job {id} has several nodes or parts, but mos would use only one; \
                     request one node, and set their number with --jobs"
                )),
                Ok(it) => News::Queued(it.cpus),
                Err(output) => {
                    let why = match output.as_str() {
                        "" => format!("; see \"sacct -j {id}\""),
                        output => format!(": {output}"),
                    };
                    let what = format!("job {id} has ended without joining{why}");
                    News::Failure(Failure::NoNode, what)
                }
            });
            *known = listed.ok();
            known.is_some()
        });
        news
    }

    /// Cancels all jobs but the `spared` ones. No command may be running. A relay does this itself.
    pub fn finish(&mut self, spared: &[String]) -> io::Result<()> {
        let Runner::Local(slurm) = &self.runner else {
            return Ok(());
        };
        let ids = self.all.keys().filter(|it| !spared.contains(it));
        self.to_cancel.extend(ids.cloned());
        let result = slurm.cancel(&self.to_cancel);
        for id in self.to_cancel.iter().chain(&self.cancelled).chain(spared) {
            slurm.take_output(id);
        }
        result
    }
}
