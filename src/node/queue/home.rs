//! The home's side of the queue: serves local commands, and exchanges messages with the manager.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use mio::Token;

use super::clients::{Clients, Event, Requester};
use super::connection::Poller;
use super::jobs::LocalJobs;
use super::settings::Settings;
use super::unfit;
use super::view::View;
use crate::config::{Paths, QueueConf};
use crate::queue::check_priority;
use crate::sys::ancestry::lineage;
use crate::sys::timeout::scaled;
use crate::sys::{process, procfs};
use crate::wire::queue::command::program;
use crate::wire::queue::ext::{RequestExt, Terms, ToManagerExt};
use crate::wire::queue::history::{End, Scope};
use crate::wire::queue::{Job, Query, Reply, Request, Submission, Ticket, ToHome, ToManager};

/// After this time without a manager, queries fail and the jobs of `mosrun -Q` start.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds the memory and time that listings take in one turn.
const MAX_QUERIES_SENT: usize = 4;

struct PendingQuery {
    from: Requester,
    query: Query,
    is_sent: bool,
}

/// A `mosq wait`.
struct Waiter {
    scope: Scope,
    /// These cannot end before the waiter does.
    ancestors: Vec<i32>,
    enclosing: Vec<Ticket>,
}

impl Waiter {
    fn awaits(&self, job: &Job) -> bool {
        self.scope.covers(job.uid, job.id, &job.enclosing)
            && !self.ancestors.contains(&job.pid)
            && !self.enclosing.contains(&job.ticket)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ManagerState {
    Ready,
    NotNeeded,
    AwaitedSince(Instant),
}

/// What the requests of local commands depend on.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub paths: &'a Paths,
    pub view: &'a View,
    pub settings: &'a Settings,
}

pub struct Home {
    clients: Clients,
    jobs: LocalJobs,
    queries: BTreeMap<Token, PendingQuery>,
    waiters: HashMap<Token, Waiter>,
    manager: ManagerState,
}

impl Home {
    pub fn new(clients: Clients, jobs: LocalJobs) -> Home {
        Home {
            clients,
            jobs,
            queries: BTreeMap::new(),
            waiters: HashMap::new(),
            manager: ManagerState::NotNeeded,
        }
    }

    pub fn jobs(&mut self) -> &mut LocalJobs {
        &mut self.jobs
    }

    pub fn has_queued_jobs(&self) -> bool {
        self.jobs.queued().next().is_some()
    }

    pub fn needs_manager(&self) -> bool {
        self.has_queued_jobs() || !self.queries.is_empty()
    }

    pub fn accept(&mut self, poller: &mut Poller) {
        self.clients.accept(poller);
    }

    /// Serves a descriptor that is ready, if it is a client's.
    pub fn ready(&mut self, token: Token, cx: Context, poller: &mut Poller) {
        match self.clients.ready(token) {
            None => {}
            Some(Event::Closed(from)) => {
                self.jobs.client_closed(from.token);
                self.queries.remove(&from.token);
                self.waiters.remove(&from.token);
            }
            Some(Event::Request(from, Request::Submit(submission))) => {
                self.submit(from, (submission, Terms::default()), cx, poller);
            }
            Some(Event::Extension(from, request)) => self.on_extension(from, request, cx, poller),
            Some(Event::Request(from, Request::Query(query))) => {
                self.queries.insert(
                    token,
                    PendingQuery {
                        from,
                        query,
                        is_sent: false,
                    },
                );
            }
            Some(Event::Request(from, Request::LocalJobs)) => {
                let jobs = visible_to(from.pid, self.jobs.iter().cloned());
                self.clients.reply(token, &Reply::LocalJobs(jobs));
            }
            Some(Event::Request(from, Request::Wait { id, enclosing })) => {
                let (uid, ancestors) = (from.caller.uid, lineage(from.pid).collect());
                let within = enclosing
                    .first()
                    .copied()
                    .or_else(|| self.jobs.running_around(from.pid));
                self.waiters.insert(
                    token,
                    Waiter {
                        scope: Scope { uid, id, within },
                        ancestors,
                        enclosing,
                    },
                );
            }
        }
    }

    fn on_extension(
        &mut self,
        from: Requester,
        request: RequestExt,
        cx: Context,
        poller: &mut Poller,
    ) {
        let uid = from.caller.uid;
        let is_done = match request {
            RequestExt::Submit(submission, terms) => {
                return self.submit(from, (submission, terms), cx, poller);
            }
            RequestExt::IsKnown(ticket) => self.jobs.is_known(ticket),
            RequestExt::Retry(ticket) => self.jobs.retry(uid, ticket),
            RequestExt::Ended(ticket, node, end, usage) => {
                self.jobs.on_batch_end(uid, ticket, node, end, usage);
                true
            }
            RequestExt::Unfit(node, why) => {
                cx.view.members.contains(&node) && unfit::note(cx.paths, node, uid, &why).is_ok()
            }
        };
        let reply = if is_done {
            Reply::Done
        } else {
            Reply::Failed("the request does not apply".into())
        };
        self.clients.reply(from.token, &reply);
    }

    fn submit(
        &mut self,
        from: Requester,
        (mut submission, terms): (Submission, Terms),
        cx: Context,
        poller: &mut Poller,
    ) {
        if cx.settings.hides_arguments() {
            submission.command = program(&submission.command).to_owned();
        }
        submission.needs.single_node |= terms.is_threaded || terms.gpus > 0;
        let result = match self.jobs.contains(submission.ticket) {
            true => self.jobs.resubmit(from, &submission, poller),
            false => self
                .check(from, &submission, cx.settings.conf())
                .and_then(|()| {
                    self.jobs
                        .submit(from, (submission, terms), cx.view.address, poller)
                }),
        };
        if let Err(reply) = result {
            self.clients.reply(from.token, &reply);
        }
    }

    fn detailed(&self, message: ToManager) -> ToManagerExt {
        let details = self.jobs.details_for(&message);
        ToManagerExt::Detailed(Some(message), details)
    }

    fn check(
        &self,
        from: Requester,
        submission: &Submission,
        conf: &QueueConf,
    ) -> Result<(), Reply> {
        check_priority(conf, from.caller, submission.priority).map_err(Reply::Failed)?;
        let count = self.jobs.iter().len();
        if count >= self.clients.max_jobs() {
            return Err(Reply::Unavailable(format!(
                "the queue is full ({count} jobs from this node): submit fewer at a time with \"mos run -S\", or raise mosd's limit on open files"
            )));
        }
        Ok(())
    }

    /// The first message for a new manager.
    pub fn join(&mut self) -> ToManagerExt {
        self.jobs.take_changes();
        self.detailed(ToManager::Jobs(self.jobs.queued().cloned().collect()))
    }

    pub fn manager_lost(&mut self) {
        if self.manager == ManagerState::Ready {
            self.manager = ManagerState::NotNeeded;
        }
        self.queries.retain(|token, pending| {
            let is_repeatable = !std::mem::take(&mut pending.is_sent) || pending.query == Query::List;
            if !is_repeatable {
                let why = "the queue manager was lost; check with \"mos q listall\" whether the change was made";
                self.clients.reply(*token, &Reply::Failed(why.into()));
            }
            is_repeatable
        });
    }

    pub fn receive(&mut self, message: ToHome, poller: &mut Poller) {
        match message {
            ToHome::Ready => self.manager = ManagerState::Ready,
            ToHome::Update(job) => self.jobs.update(job, poller),
            ToHome::Abort(ticket) => self.jobs.terminate(ticket, End::Aborted),
            ToHome::Reply(number, reply) => {
                if let Some(pending) = self.queries.remove(&Token(number as usize)) {
                    self.clients.reply(pending.from.token, &reply);
                }
            }
        }
    }

    /// The messages for the manager. Without one they can be dropped: [`Home::join`] replaces them.
    pub fn take_messages(&mut self) -> Vec<ToManagerExt> {
        let mut messages = self.jobs.take_changes();
        if self.manager == ManagerState::Ready {
            for (token, pending) in self.queries.iter_mut().take(MAX_QUERIES_SENT) {
                if !std::mem::replace(&mut pending.is_sent, true) {
                    messages.push(ToManager::Query(
                        token.0 as u64,
                        pending.from.caller,
                        pending.query,
                    ));
                }
            }
        }
        let revised = Some(self.jobs.take_revised()).filter(|it| !it.is_empty());
        let messages = messages.into_iter().map(|it| self.detailed(it));
        messages
            .chain(revised.map(|it| ToManagerExt::Detailed(None, it)))
            .collect()
    }

    /// Gives up on the manager if it has been missing for too long, for the reason `why`.
    pub fn check_timeout(&mut self, now: Instant, why: &str, poller: &mut Poller) {
        match self.manager {
            ManagerState::Ready => {}
            _ if !self.needs_manager() => self.manager = ManagerState::NotNeeded,
            ManagerState::NotNeeded => self.manager = ManagerState::AwaitedSince(now),
            ManagerState::AwaitedSince(since) if now - since < scaled(MANAGER_TIMEOUT) => {}
            ManagerState::AwaitedSince(_) => {
                self.jobs.release_optional(poller);
                let reply = Reply::Unavailable(format!("the queue manager is unavailable: {why}"));
                for token in std::mem::take(&mut self.queries).into_keys() {
                    self.clients.reply(token, &reply);
                }
            }
        }
    }

    pub fn answer_jobs(&mut self) {
        for (token, reply) in self.jobs.take_replies() {
            self.clients.reply(token, &reply);
        }
    }

    /// Call this only when no descriptor is ready, so that no earlier submission is still unread.
    pub fn answer_waiters(&mut self) {
        let is_done =
            |_: &Token, waiter: &mut Waiter| !self.jobs.iter().any(|job| waiter.awaits(job));
        for (token, waiter) in self.waiters.extract_if(is_done) {
            self.jobs.note_wait(waiter.scope);
            self.clients.reply(token, &Reply::Done);
        }
    }
}

/// The jobs that the process `viewer` can see, with the pids of its namespace.
fn visible_to(viewer: i32, jobs: impl Iterator<Item = Job>) -> Vec<Job> {
    let ns_pids = |pid| procfs::status(pid).map(|it| it.ns_pids).unwrap_or_default();
    if ns_pids(viewer).len() == ns_pids(process::pid()).len() {
        return jobs.collect();
    }
    let namespace = procfs::namespace(viewer, "pid").ok();
    let translate = |job: Job| {
        let is_inside = Some(procfs::namespace(job.pid, "pid").ok()?) == namespace;
        let pid = *ns_pids(job.pid).last()?;
        is_inside.then_some(Job { pid, ..job })
    };
    jobs.filter_map(translate).collect()
}
