//! The cluster's Slurm jobs, and which call of Slurm is due. One call runs at a time.
//!
//! Only a listing says which jobs exist: sbatch may fail although the controller has accepted the
//! job, and a job that has ended may be requeued under the same ID. So a job is kept here until a
//! listing shows its end, and is cancelled again after each listing that does not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::calls::{Call, Listed, Listing, Reply, State, Submission};

/// The interval between listings doubles within this range.
const FIRST_POLL_S: f64 = 4.0;
const MAX_POLL_S: f64 = 60.0;
/// The interval while a change is expected.
const SOON_S: f64 = 15.0;
/// A busy controller may still accept a job this long after sbatch has given up.
const LATE_S: f64 = 15.0;
/// A node that is silent for this long may be suspended, or have ended.
const DOUBT_S: f64 = 10.0;
/// A job ends this soon after its node has left.
const EXIT_S: f64 = 30.0;
/// A job that runs for this long without connecting hangs, as on a filesystem.
const CONNECT_S: f64 = 900.0;

/// What the manager must know of a [`Reply`].
#[derive(Debug, PartialEq)]
pub enum News {
    /// A job has ended without becoming a node.
    Failure(String),
    /// Slurm provides no job for now.
    Delay(String),
    /// The options cannot work.
    Unusable(String),
    Warning(String),
    /// squeue has failed.
    Unanswered(String),
    /// Slurm has listed a job with at least this many CPUs.
    Queued(u32),
}

/// What has become of a node, which may be silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Running,
    Suspended,
    Lost,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Queued,
    Connected,
    Usable,
    /// With the time at which its node left.
    Left(f64),
    Cancelled,
}

struct Job {
    submitted_at: f64,
    stage: Stage,
    /// Its line in the latest listing, and when that was requested.
    listed: Option<Listed>,
    listed_at: f64,
    heard_at: f64,
    /// When it was last seen pending or suspended, or first seen running after that.
    idle_at: f64,
    /// The time that it had left at `counted_from`, which is `None` while Slurm's clock stands.
    time_left_s: Option<f64>,
    counted_from: Option<f64>,
}

/// A call of sbatch that has given no ID.
struct Unnamed {
    submitted_at: f64,
    is_accepted: bool,
    /// A listing from then on shows the job, if it exists.
    due_at: f64,
}

pub struct Jobs {
    /// How long a running node may be silent.
    timeout_s: f64,
    all: BTreeMap<String, Job>,
    unnamed: VecDeque<Unnamed>,
    /// The IDs in the latest listing.
    seen: BTreeSet<String>,
    has_accepted: bool,
    /// That of the latest pending job, or a lower bound.
    time_limit_s: Option<f64>,
    /// When the running call began.
    called_at: Option<f64>,
    is_submitting: bool,
    has_new_cancellation: bool,
    polled_at: f64,
    next_poll: f64,
    poll_interval_s: f64,
}

impl Job {
    fn new(submitted_at: f64) -> Job {
        Job {
            submitted_at,
            stage: Stage::Queued,
            listed: None,
            listed_at: f64::NEG_INFINITY,
            heard_at: submitted_at,
            idle_at: submitted_at,
            time_left_s: None,
            counted_from: None,
        }
    }

    fn state(&self) -> &State {
        self.listed.as_ref().map_or(&State::Ended, |it| &it.state)
    }

    fn has_node(&self) -> bool {
        matches!(self.stage, Stage::Connected | Stage::Usable)
    }

    /// Whether the latest listing was made while its node was silent.
    fn is_silence_listed(&self) -> bool {
        self.listed_at >= self.heard_at + DOUBT_S
    }

    fn silent_since(&self) -> f64 {
        self.heard_at.max(self.idle_at)
    }

    fn follow(&mut self, listed: Option<Listed>, at: f64) {
        let is_idle = |it: &Job| !matches!(it.state(), State::Running | State::Completing);
        let was_idle = is_idle(self);
        (self.listed, self.listed_at) = (listed, at);
        if was_idle || is_idle(self) {
            self.idle_at = at;
        }
        if let Some(listed) = &self.listed
            && matches!(listed.state, State::Running | State::Suspended)
        {
            self.time_left_s = listed.time_left_s;
            self.counted_from = (listed.state == State::Running).then_some(at);
        }
    }

    /// For a job whose node has not connected. Ends its stage unless it may still do so.
    fn judge(&mut self, id: &str, output: Option<&String>) -> News {
        let details = match output.filter(|it| !it.is_empty()) {
            Some(output) => format!(": {output}"),
            None => format!("; see \"sacct -j {id}\""),
        };
        let ended = format!("job {id} has ended without joining{details}");
        let news = match (&self.listed, self.state()) {
            (_, State::Interrupted) => News::Delay(ended),
            (None, _) | (_, State::Ended | State::Completing) => News::Failure(ended),
            (Some(it), _) if it.is_multiple => News::Unusable(format!(
                "job {id} has several nodes or parts, but mos would use only one; \
                 request one node, and set their number with --jobs"
            )),
            (Some(it), State::Stuck) => {
                News::Failure(format!("job {id} has failed to start ({})", it.reason))
            }
            _ if self.listed_at - self.idle_at > CONNECT_S => News::Failure(format!(
                "job {id} has run for {CONNECT_S} s without joining, and is cancelled"
            )),
            (Some(it), _) => return News::Queued(it.cpus),
        };
        self.stage = Stage::Cancelled;
        news
    }
}

impl Jobs {
    pub fn new(timeout_s: f64) -> Jobs {
        Jobs {
            timeout_s,
            all: BTreeMap::new(),
            unnamed: VecDeque::new(),
            seen: BTreeSet::new(),
            has_accepted: false,
            time_limit_s: None,
            called_at: None,
            is_submitting: false,
            has_new_cancellation: false,
            polled_at: f64::NEG_INFINITY,
            next_poll: 0.0,
            poll_interval_s: FIRST_POLL_S,
        }
    }

    /// The jobs that may become usable nodes.
    pub fn pending(&self) -> usize {
        let is_pending = |it: &&Job| matches!(it.stage, Stage::Queued | Stage::Connected);
        let named = self.all.values().filter(is_pending).count();
        named + self.unnamed.len() + usize::from(self.is_submitting)
    }

    /// The lines of the jobs that wait in the queue.
    pub fn waiting(&self) -> impl Iterator<Item = &Listed> {
        let queued = self.all.values().filter(|it| it.stage == Stage::Queued);
        (queued.filter_map(|it| it.listed.as_ref())).filter(|it| it.state == State::Pending)
    }

    pub fn suspended(&self) -> impl Iterator<Item = &str> {
        let is_suspended = |it: &Job| *it.state() == State::Suspended;
        let jobs = self.all.iter().filter(move |it| is_suspended(it.1));
        (jobs.filter(|it| it.1.stage != Stage::Cancelled)).map(|it| it.0.as_str())
    }

    /// A job that is new must be that of the oldest submission without an ID.
    fn adopt(&mut self, id: &str, now: f64) -> &mut Job {
        self.has_accepted = true;
        self.all
            .entry(id.into())
            .or_insert_with(|| Job::new(self.unnamed.pop_front().map_or(now, |it| it.submitted_at)))
    }

    /// The node of a job that is being cancelled would only be killed.
    pub fn admits(&self, id: &str) -> bool {
        self.all
            .get(id)
            .is_none_or(|it| it.stage != Stage::Cancelled)
    }

    /// `time_left_s` is `None` if the node does not know it.
    pub fn on_connected(&mut self, id: &str, time_left_s: Option<f64>, now: f64) {
        let time_limit_s = self.time_limit_s;
        let job = self.adopt(id, now);
        if let Stage::Left(at) = job.stage {
            *job = Job::new(at);
        }
        (job.stage, job.heard_at) = (Stage::Connected, now);
        if time_left_s.is_some() || job.counted_from.is_none() {
            (job.time_left_s, job.counted_from) = (time_left_s.or(time_limit_s), Some(now));
        }
        if time_left_s.is_none() {
            self.poll_soon();
        }
    }

    /// Call for each report of its node.
    pub fn on_heard(&mut self, id: &str, now: f64) {
        let Some(job) = self.all.get_mut(id) else {
            return;
        };
        job.heard_at = now;
        job.counted_from.get_or_insert(now);
        if let Some(listed) = &mut job.listed
            && listed.state == State::Suspended
        {
            listed.state = State::Running;
        }
    }

    /// The nodes could not report until now.
    pub fn excuse_silence(&mut self, now: f64) {
        self.all.values_mut().for_each(|it| it.heard_at = now);
    }

    /// Returns the time since its submission.
    pub fn on_usable(&mut self, id: &str, now: f64) -> f64 {
        let job = self.adopt(id, now);
        job.stage = Stage::Usable;
        now - job.submitted_at
    }

    /// `may_remain`: the node has not reported its end.
    pub fn on_left(&mut self, id: &str, may_remain: bool, now: f64) {
        self.adopt(id, now).stage = match may_remain {
            true => Stage::Cancelled,
            false => Stage::Left(now),
        };
        self.has_new_cancellation |= may_remain;
        self.poll_soon();
    }

    /// An administrator can change a time limit, and a suspension does not count towards it.
    pub fn time_left_s(&self, id: &str, now: f64) -> Option<f64> {
        let job = self.all.get(id)?;
        Some((job.time_left_s? - job.counted_from.map_or(0.0, |it| now - it)).max(0.0))
    }

    /// No node is lost while Slurm does not answer, since its job may be suspended.
    pub fn fate(&self, id: &str) -> Fate {
        let Some(job) = self.all.get(id) else {
            return Fate::Running;
        };
        match job.state() {
            State::Suspended => Fate::Suspended,
            _ if !job.is_silence_listed() => Fate::Running,
            State::Running | State::Configuring | State::Completing
                if job.listed_at - job.silent_since() <= self.timeout_s =>
            {
                Fate::Running
            }
            _ => Fate::Lost,
        }
    }

    pub fn cancel_queued(&mut self) {
        for job in self.all.values_mut().filter(|it| it.stage == Stage::Queued) {
            job.stage = Stage::Cancelled;
            self.has_new_cancellation = true;
        }
    }

    fn poll_soon(&mut self) {
        self.next_poll = self.next_poll.min(self.polled_at + SOON_S);
    }

    /// Returns the most urgent call, unless one is running. Its reply must follow.
    pub fn next_call(&mut self, submits: bool, now: f64) -> Option<Call> {
        if self.called_at.is_some() {
            return None;
        }
        let is_doubtful = |it: &Job| {
            let is_overdue = now - it.silent_since() > self.timeout_s;
            it.has_node()
                && now - it.heard_at >= DOUBT_S
                && (!it.is_silence_listed() || is_overdue && *it.state() != State::Suspended)
        };
        // During an outage, the interval stays long.
        let is_answered = self.all.values().any(|it| it.listed_at >= self.polled_at);
        if is_answered && self.all.values().any(is_doubtful) {
            self.poll_soon();
        }
        let has_jobs = !self.all.is_empty() || !self.unnamed.is_empty();
        let is_unsure = self.unnamed.iter().any(|it| !it.is_accepted);
        let call = if submits && !is_unsure && !self.has_new_cancellation {
            self.is_submitting = true;
            Call::Submit
        } else if self.has_new_cancellation || has_jobs && now >= self.next_poll {
            (self.has_new_cancellation, self.polled_at) = (false, now);
            let cancelled = self.all.iter().filter(|it| it.1.stage == Stage::Cancelled);
            let cancel = cancelled.map(|it| it.0.clone()).collect();
            Call::List { cancel }
        } else {
            return None;
        };
        self.called_at = Some(now);
        Some(call)
    }

    pub fn on_reply(&mut self, reply: Reply, now: f64) -> Vec<News> {
        let called_at = self.called_at.take().unwrap_or(now);
        self.is_submitting = false;
        match reply {
            Reply::Submitted(submission) => self.on_submitted(submission, now),
            Reply::Listed(result) => {
                self.next_poll = now + self.poll_interval_s;
                self.poll_interval_s = MAX_POLL_S.min(2.0 * self.poll_interval_s);
                match result {
                    Ok(listing) => self.on_listed(listing, called_at),
                    Err(why) => vec![News::Unanswered(why)],
                }
            }
        }
    }

    fn on_submitted(&mut self, submission: Submission, now: f64) -> Vec<News> {
        // The user wants to know soon why a new job waits.
        self.next_poll = self.next_poll.min(now + SOON_S);
        let is_accepted = matches!(submission, Submission::Accepted { .. });
        let is_busy = matches!(submission, Submission::Failed { is_busy: true, .. });
        if is_accepted && self.pending() == 0 && !self.all.values().any(Job::has_node) {
            self.poll_interval_s = FIRST_POLL_S;
        }
        self.has_accepted |= is_accepted;
        let (id, news) = match submission {
            Submission::Accepted { id, warnings } => {
                (id, warnings.into_iter().map(News::Warning).collect())
            }
            Submission::Failed { why, .. } if is_busy || self.has_accepted => {
                (None, vec![News::Delay(why)])
            }
            Submission::Failed { why, .. } => return vec![News::Unusable(why)],
        };
        match id {
            // Its node may have connected before sbatch has returned.
            Some(id) => drop(self.all.entry(id).or_insert(Job::new(now))),
            None => self.unnamed.push_back(Unnamed {
                submitted_at: now,
                is_accepted,
                due_at: if is_busy { now + LATE_S } else { now },
            }),
        }
        news
    }

    fn on_listed(&mut self, mut listing: Listing, at: f64) -> Vec<News> {
        for (id, listed) in &listing.jobs {
            let is_awaited = !self.unnamed.is_empty() && !self.seen.contains(id);
            if is_awaited || !listed.state.is_over() {
                self.adopt(id, at);
            }
            if listed.state == State::Pending
                || listed.state == State::Running && self.time_limit_s.is_none()
            {
                self.time_limit_s = listed.time_left_s;
            }
        }
        self.seen = listing.jobs.keys().cloned().collect();
        let mut news = Vec::from_iter(listing.cancel_error.map(News::Warning));
        let has_missing = self.unnamed.iter().any(|it| it.is_accepted);
        self.unnamed.retain(|it| at < it.due_at && !it.is_accepted);
        if !self.unnamed.is_empty() {
            self.poll_soon();
        }
        if has_missing {
            let why = "sbatch has succeeded, but squeue does not list the job";
            news.push(News::Failure(why.into()));
        }
        for (id, job) in &mut self.all {
            job.follow(listing.jobs.remove(id), at);
            let was_cancelled = job.stage == Stage::Cancelled;
            match (job.stage, job.state()) {
                (Stage::Queued, _) => news.push(job.judge(id, listing.outputs.get(id))),
                // A requeued job has been replaced already, and must wait before it starts again.
                (Stage::Left(_), State::Pending | State::Stuck) => job.stage = Stage::Cancelled,
                (Stage::Left(left_at), _) if at - left_at > EXIT_S => job.stage = Stage::Cancelled,
                _ => {}
            }
            self.has_new_cancellation |=
                !was_cancelled && job.stage == Stage::Cancelled && !job.state().is_over();
        }
        (self.all).retain(|_, job| job.has_node() || !job.state().is_over());
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_may_appear_after_sbatch_has_timed_out() {
        let mut jobs = Jobs::new(300.0);
        assert!(matches!(jobs.next_call(true, 0.0), Some(Call::Submit)));
        let (why, is_busy) = (String::new(), true);
        jobs.on_reply(Reply::Submitted(Submission::Failed { why, is_busy }), 0.0);
        for (now, pending) in [(0.0, 1), (LATE_S, 0)] {
            assert!(matches!(jobs.next_call(true, now), Some(Call::List { .. })));
            jobs.on_reply(Reply::Listed(Ok(Listing::default())), now);
            assert_eq!(jobs.pending(), pending, "at {now} s");
        }
    }
}
