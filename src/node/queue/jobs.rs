//! The jobs whose home is this node. This table is authoritative; the manager has a copy.

mod ending;
mod pipes;
mod tracking;

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use mio::Token;

use super::clients::Requester;
use super::connection::Poller;
use super::store::{Record, Run, Store};
use crate::node::clients::OUTSIDE_ERROR;
use crate::sys::ancestry::lineage;
use crate::sys::{process, procfs};
use crate::wire::queue::ext::{Details, Mobility, Terms};
use crate::wire::queue::history::{End, History};
use crate::wire::queue::{
    Allowed, Job, MAX_COMMAND, MAX_NESTING, Millis, Mode, Reply, State, Submission, Ticket,
    ToManager,
};
use ending::Endings;
use tracking::Tracking;

pub fn now_ms() -> Millis {
    process::realtime_ns() as u64 / 1_000_000
}

/// How the end of a job is noticed. Either way takes one descriptor.
enum Watch {
    /// mosrun waits for a reply on this connection.
    Client(Token),
    Process {
        token: Token,
        pidfd: OwnedFd,
    },
}

impl Watch {
    fn token(&self) -> Token {
        let (Watch::Client(token) | Watch::Process { token, .. }) = self;
        *token
    }
}

struct Entry {
    record: Box<Record>,
    watch: Watch,
}

pub struct LocalJobs {
    store: Store,
    endings: Endings,
    tracking: Tracking,
    /// The jobs whose details the manager has to be told.
    revised: Vec<Ticket>,
    entries: HashMap<Ticket, Entry>,
    by_pid: HashMap<i32, Ticket>,
    by_token: HashMap<Token, Ticket>,
    last_arrival_ns: u64,
    changes: Vec<ToManager>,
    replies: Vec<(Token, Reply)>,
}

impl LocalJobs {
    /// Recovers the jobs of the previous mosd.
    pub fn recover(store: Store, history: History, poller: &mut Poller) -> LocalJobs {
        let mut jobs = LocalJobs {
            store,
            endings: Endings::new(history),
            tracking: Tracking::default(),
            revised: Vec::new(),
            entries: HashMap::new(),
            by_pid: HashMap::new(),
            by_token: HashMap::new(),
            last_arrival_ns: 0,
            changes: Vec::new(),
            replies: Vec::new(),
        };
        for record in jobs.endings.recover(&jobs.store) {
            jobs.last_arrival_ns = jobs.last_arrival_ns.max(record.job.arrival_ns);
            jobs.attach(Box::new(record), None, poller);
        }
        jobs
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Job> {
        self.entries.values().map(|entry| &entry.record.job)
    }

    pub fn queued(&self) -> impl Iterator<Item = &Job> {
        self.iter().filter(|job| job.state != State::Unqueued)
    }

    pub fn contains(&self, ticket: Ticket) -> bool {
        self.entries.contains_key(&ticket)
    }

    /// What the manager has to be told since the last call.
    pub fn take_changes(&mut self) -> Vec<ToManager> {
        std::mem::take(&mut self.changes)
    }

    /// The details that have changed since the last call.
    pub fn take_revised(&mut self) -> Vec<(Ticket, Details)> {
        let details = |ticket| Some((ticket, self.entries.get(&ticket)?.record.details.clone()));
        self.revised.drain(..).filter_map(details).collect()
    }

    /// The details that must accompany a message.
    pub fn details_for(&self, message: &ToManager) -> Vec<(Ticket, Details)> {
        let jobs = match message {
            ToManager::Jobs(jobs) => &jobs[..],
            ToManager::Put(job) => std::slice::from_ref(job),
            _ => &[],
        };
        let records = jobs
            .iter()
            .filter_map(|job| Some(&self.entries.get(&job.ticket)?.record));
        records
            .filter(|it| it.details != Details::default())
            .map(|it| (it.job.ticket, it.details.clone()))
            .collect()
    }

    /// What clients have to be told since the last call.
    pub fn take_replies(&mut self) -> Vec<(Token, Reply)> {
        std::mem::take(&mut self.replies)
    }

    /// Adds a job. The error is the reply to send.
    pub fn submit(
        &mut self,
        from: Requester,
        (submission, terms): (Submission, Terms),
        home: Ipv4Addr,
        poller: &mut Poller,
    ) -> Result<(), Reply> {
        if from.pid == 0 && submission.mode == Mode::Required {
            return Err(Reply::Failed(OUTSIDE_ERROR.to_owned()));
        }
        let hidden = |error| Reply::Unavailable(format!("mosd cannot find this process: {error}"));
        let start_time = procfs::stat(from.pid).map_err(hidden)?.start_time;
        self.last_arrival_ns = (process::realtime_ns() as u64).max(self.last_arrival_ns + 1);
        let mode = submission.mode;
        let mut job = Job {
            ticket: submission.ticket,
            home,
            pid: from.pid,
            uid: from.caller.uid,
            id: submission.id,
            priority: submission.priority,
            arrival_ns: self.last_arrival_ns,
            needs: submission.needs,
            enclosing: submission.enclosing,
            command: submission.command.chars().take(MAX_COMMAND).collect(),
            state: match mode {
                Mode::Unqueued => State::Unqueued,
                Mode::Required | Mode::Optional => State::Waiting,
            },
        };
        self.inherit(&mut job);
        let details = initial_details(&job, terms);
        let run = Run {
            started: (mode == Mode::Unqueued).then(now_ms),
            ..Run::default()
        };
        let mut record = Box::new(Record {
            job,
            mode,
            start_time,
            details,
            submitted: now_ms(),
            run,
        });
        self.succeed(&mut record);
        self.store.save(&record).map_err(Reply::Unavailable)?;
        if record.job.state != State::Unqueued {
            self.changes.push(ToManager::Put(record.job.clone()));
        }
        self.attach(record, Some(from.token), poller);
        Ok(())
    }

    /// Replaces the job with the same pid. It is the same process if that job has executed mosrun.
    fn succeed(&mut self, new: &mut Record) {
        let Some(&ticket) = self.by_pid.get(&new.job.pid) else {
            return;
        };
        if self.entries[&ticket].record.start_time != new.start_time {
            return self.finish(ticket, End::Unknown);
        }
        let Some((old, _)) = self.detach(ticket) else {
            return;
        };
        self.discard(&old.job);
        match new.mode {
            _ if old.job.reservation().is_none() => {}
            Mode::Unqueued => {
                *new = Record {
                    job: Job {
                        id: new.job.id,
                        ..old.job
                    },
                    mode: new.mode,
                    ..*old
                }
            }
            Mode::Required | Mode::Optional => {
                new.job.arrival_ns = old.job.arrival_ns;
                let limit = &mut new.details.terms.limit_seconds;
                *limit = limit.or(old.details.terms.limit_seconds);
            }
        }
    }

    /// The jobs of a process and its ancestors, innermost first.
    fn around(&self, pid: i32) -> impl Iterator<Item = &Job> {
        let tickets = lineage(pid).filter_map(|pid| self.by_pid.get(&pid));
        tickets.map(|ticket| &self.entries[ticket].record.job)
    }

    /// The innermost of those jobs that has a reservation.
    pub fn running_around(&self, pid: i32) -> Option<Ticket> {
        Some(
            self.around(pid)
                .find(|job| job.reservation().is_some())?
                .ticket,
        )
    }

    /// Adds what the job's ancestors pass on, in case its environment was cleared.
    fn inherit(&self, job: &mut Job) {
        let mut enclosing = Vec::new();
        for outer in self.around(job.pid) {
            job.id = job.id.or(outer.id);
            enclosing.extend(outer.reservation().map(|_| outer.ticket));
        }
        job.enclosing.retain(|ticket| !enclosing.contains(ticket));
        enclosing.append(&mut job.enclosing);
        job.enclosing = enclosing.into_iter().take(MAX_NESTING).collect();
    }

    /// Takes a new connection from a known job, after a restart of mosd or to decline a node.
    pub fn resubmit(
        &mut self,
        from: Requester,
        submission: &Submission,
        poller: &mut Poller,
    ) -> Result<(), Reply> {
        let own = self
            .by_pid
            .get(&from.pid)
            .copied()
            .filter(|it| *it == submission.ticket);
        let Some((mut record, _)) = own.and_then(|ticket| self.detach(ticket)) else {
            return Err(Reply::Failed("the job belongs to another process".into()));
        };
        // A job that is retried does not know where its reservation has moved.
        if record.run.end == Some(End::Retried)
            || submission.declined.is_some() && submission.declined == record.job.node()
        {
            if let Some(node) = record.job.node() {
                log::info!("{record} cannot use node {node}, and waits again");
            }
            record.job.needs.allowed = submission.needs.allowed.clone();
            record.details = initial_details(&record.job, record.details.terms);
            record.run = Run {
                end: record.run.end.filter(|end| *end != End::Retried),
                ..Run::default()
            };
            self.revised.push(submission.ticket);
            self.changes.push(ToManager::Put(record.job.clone()));
            record.job.state = State::Waiting;
            self.save(&record);
            self.changes.push(ToManager::Declined(submission.ticket));
        }
        self.attach(record, Some(from.token), poller);
        Ok(())
    }

    /// Takes the position and state of `new`, if that job is still waiting.
    pub fn update(&mut self, new: Job, poller: &mut Poller) {
        let Some((mut record, client)) = self.detach(new.ticket) else {
            return;
        };
        let job = &mut record.job;
        if job.state == State::Waiting {
            (job.priority, job.arrival_ns, job.state) = (new.priority, new.arrival_ns, new.state);
            record.run.started = (job.state != State::Waiting).then(now_ms);
            if let Some(node) = job.node() {
                log::info!("{record} leaves the queue to start on node {node}");
            }
            self.save(&record);
        }
        self.attach(record, client, poller);
    }

    /// Starts the waiting jobs of `mosrun -Q` without reservations.
    pub fn release_optional(&mut self, poller: &mut Poller) {
        let records = self.entries.values().map(|entry| &entry.record);
        let optional =
            records.filter(|it| it.mode == Mode::Optional && it.job.state == State::Waiting);
        for mut job in optional.map(|it| it.job.clone()).collect::<Vec<_>>() {
            self.changes.push(ToManager::Remove(job.ticket));
            job.state = State::Unqueued;
            self.update(job, poller);
        }
    }

    /// Removes the job that waited on this connection, if any.
    pub fn client_closed(&mut self, token: Token) {
        if let Some(ticket) = self.by_token.get(&token) {
            self.finish(*ticket, End::NotStarted);
        }
    }

    /// Enters a job into the table, and answers its client unless it has to wait.
    fn attach(&mut self, record: Box<Record>, client: Option<Token>, poller: &mut Poller) {
        let Job {
            ticket, pid, home, ..
        } = record.job;
        let watch = match client {
            Some(token) if record.job.state == State::Waiting => Ok(Watch::Client(token)),
            _ => {
                self.endings.expect(&record);
                let node = record.job.node().filter(|_| record.mode != Mode::Unqueued);
                let reply = node.map_or(Reply::Done, |node| Reply::Start { node, home });
                self.replies.extend(client.map(|token| (token, reply)));
                process::pidfd_open(pid).and_then(|pidfd| {
                    Ok(Watch::Process {
                        token: poller.watch(&pidfd)?,
                        pidfd,
                    })
                })
            }
        };
        match watch {
            Ok(watch) => {
                self.by_pid.insert(pid, ticket);
                self.by_token.insert(watch.token(), ticket);
                self.entries.insert(ticket, Entry { record, watch });
            }
            Err(error) => {
                if record.process_exists() {
                    log::warn!("queue: cannot watch process {pid}: {error}");
                }
                self.endings.record(&record, End::Unknown);
                self.discard(&record.job);
            }
        }
    }

    /// Takes a job out of the table. Returns its client too, if that waits for a reply.
    fn detach(&mut self, ticket: Ticket) -> Option<(Box<Record>, Option<Token>)> {
        let Entry { record, watch } = self.entries.remove(&ticket)?;
        self.by_pid.remove(&record.job.pid);
        self.by_token.remove(&watch.token());
        Some((
            record,
            matches!(watch, Watch::Client(_)).then(|| watch.token()),
        ))
    }

    /// Moves a job to the history.
    fn finish(&mut self, ticket: Ticket, status: End) {
        if let Some((record, _)) = self.detach(ticket) {
            self.endings.record(&record, status);
            self.discard(&record.job);
        }
    }

    fn discard(&mut self, job: &Job) {
        self.store.remove(job.pid);
        self.endings.forget(job.ticket);
        self.changes.push(ToManager::Remove(job.ticket));
    }

    fn save(&self, record: &Record) {
        if let Err(why) = self.store.save(record) {
            log::warn!("queue: {why}");
        }
    }
}

fn initial_details(job: &Job, terms: Terms) -> Details {
    let mobility = match job.needs.allowed {
        Allowed::Anywhere | Allowed::Nodes(_) if job.needs.memory_mb > 0 => Mobility::Untested,
        _ => Mobility::Free,
    };
    Details {
        terms,
        mobility,
        ..Details::default()
    }
}
