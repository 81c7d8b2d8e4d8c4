//! The end of a job: its exit status, aborts and time limits, and its line in the history.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use mio::Token;

use super::{Entry, LocalJobs, Watch, now_ms};
use crate::node::queue::store::{Record, Store};
use crate::sys::job::exit::{self, Exits};
use crate::sys::unix::{self, SIGCONT, SIGKILL, SIGTERM};
use crate::sys::{ancestry, procfs};
use crate::wire::queue::ext::TICKETS;
use crate::wire::queue::history::{End, Finished, History, Line, Scope, Usage};
use crate::wire::queue::{Millis, Reply, State, Ticket};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
/// The connector reports an exit later than the pidfd does.
const STATUS_DELAY: Duration = Duration::from_millis(500);
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
const REMEMBERED: usize = 1024;

struct Termination {
    since: Instant,
    /// The pids and start times of the job's processes. `None` until they have been sent SIGTERM.
    processes: Option<HashSet<(i32, u64)>>,
}

pub struct Endings {
    history: History,
    recent: VecDeque<Ticket>,
    deadlines: HashMap<Ticket, Millis>,
    terminations: HashMap<Ticket, Termination>,
    next_sweep: Instant,
    /// Jobs whose first process has exited, and when.
    exited: HashMap<Ticket, Instant>,
    statuses: HashMap<Ticket, i32>,
    /// Statuses of single threads, which count if no other follows.
    provisional: HashMap<Ticket, i32>,
    /// Open while there are jobs, unless pidfds have turned out to report the status. It is read on
    /// each turn instead of being watched, because it reports every fork on the machine.
    connector: Option<Exits>,
    needs_connector: bool,
}

impl Endings {
    pub fn new(history: History) -> Endings {
        Endings {
            history,
            recent: VecDeque::new(),
            deadlines: HashMap::new(),
            terminations: HashMap::new(),
            next_sweep: Instant::now(),
            exited: HashMap::new(),
            statuses: HashMap::new(),
            provisional: HashMap::new(),
            connector: None,
            needs_connector: true,
        }
    }

    /// Records the jobs that ended while no mosd ran, and returns the others.
    pub fn recover(&mut self, store: &Store) -> Vec<Record> {
        let known = self.history.recent().unwrap_or_default();
        store.load(|record, end| {
            if !known
                .iter()
                .any(|it| it.ticket == record.job.ticket && it.end != End::Retried)
            {
                self.record(record, end);
            }
        })
    }

    /// Prepares for the end of a job that is about to run, or was recovered.
    pub fn expect(&mut self, record: &Record) {
        if self.needs_connector && self.connector.is_none() {
            self.connector = Exits::subscribe().ok();
        }
        if matches!(record.run.end, Some(End::Aborted | End::TimeLimit)) {
            self.terminate(record.job.ticket);
        } else if let Some((start, limit)) =
            record.run.started.zip(record.details.terms.limit_seconds)
        {
            self.deadlines
                .insert(record.job.ticket, start + u64::from(limit) * 1000);
        }
    }

    fn terminate(&mut self, ticket: Ticket) {
        self.terminations.entry(ticket).or_insert(Termination {
            since: Instant::now(),
            processes: None,
        });
    }

    pub fn forget(&mut self, ticket: Ticket) {
        self.deadlines.remove(&ticket);
        self.terminations.remove(&ticket);
        self.exited.remove(&ticket);
        self.statuses.remove(&ticket);
        self.provisional.remove(&ticket);
    }

    pub fn record(&mut self, record: &Record, status: End) {
        let Record { job, run, .. } = record;
        let is_lost = run.has_lost_process && status.is_failure();
        let end = run
            .end
            .filter(|end| *end != End::Retried)
            .unwrap_or(if is_lost { End::Lost } else { status });
        match end {
            // The event log has these already.
            End::Exited(_) | End::Killed(_) | End::Lost if run.node.is_some() || is_lost => {}
            End::Exited(0) => log::info!("{record} {end}"),
            _ => log::warn!("{record} {end}"),
        }
        self.recent.truncate(REMEMBERED);
        self.recent.push_front(job.ticket);
        self.append(&Line::Job(Finished {
            ticket: job.ticket,
            pid: job.pid,
            uid: job.uid,
            id: job.id,
            enclosing: job.enclosing.clone(),
            node: run.node.or(job.node()),
            submitted: match record.submitted {
                0 => job.arrival_ns / 1_000_000,
                time => time,
            },
            started: run.started.or(job.reservation().map(|it| it.since)),
            ended: now_ms(),
            end,
            usage: run.usage,
            command: job.command.clone(),
        }));
    }

    fn append(&self, line: &Line) {
        if let Err(error) = self.history.append(line) {
            log::error!("cannot write the job history: {error}");
        }
    }
}

impl LocalJobs {
    pub fn is_known(&self, ticket: Ticket) -> bool {
        self.contains(ticket) || self.endings.recent.contains(&ticket)
    }

    /// Whether [`LocalJobs::check_endings`] must be called even if no descriptor is ready.
    pub fn has_timers(&self) -> bool {
        let Endings {
            deadlines,
            terminations,
            exited,
            connector,
            ..
        } = &self.endings;
        deadlines.len() + terminations.len() + exited.len() > 0 || connector.is_some()
    }

    pub fn note_wait(&self, scope: Scope) {
        self.endings.append(&Line::Waited(scope, now_ms()));
    }

    /// Takes the result of a batch job from its caller.
    pub fn on_batch_end(
        &mut self,
        uid: u32,
        ticket: Ticket,
        node: Ipv4Addr,
        end: End,
        usage: Usage,
    ) {
        if let Some(Entry { record, .. }) = self.entries.get_mut(&ticket)
            && record.job.uid == uid
        {
            record.run.end.get_or_insert(end);
            (record.run.node, record.run.usage) = (Some(node), usage);
            self.save(&self.entries[&ticket].record);
        }
    }

    /// Records a failed attempt if its node was lost, and returns whether it was.
    pub fn retry(&mut self, uid: u32, ticket: Ticket) -> bool {
        let Some(Entry { record, .. }) = self.entries.get_mut(&ticket) else {
            return false;
        };
        let run = &mut record.run;
        if record.job.uid != uid || !run.end.map_or(run.has_lost_process, |end| end == End::Lost) {
            return false;
        }
        (run.end, run.has_lost_process) = (Some(End::Retried), false);
        self.endings.record(record, End::Retried);
        self.save(&self.entries[&ticket].record);
        // What is left of this attempt must not run beside the next one.
        let record = &self.entries[&ticket].record;
        let roots = tagged_processes().remove(&ticket).unwrap_or_default();
        for (pid, _) in processes_of(record, roots)
            .into_iter()
            .filter(|it| it.0 != record.job.pid)
        {
            let _ = unix::kill(pid, SIGKILL);
        }
        true
    }

    /// Ends a job and its descendants, for the reason `end`.
    pub fn terminate(&mut self, ticket: Ticket, end: End) {
        let Some(Entry { record, watch }) = self.entries.get_mut(&ticket) else {
            return;
        };
        record.run.end = record
            .run
            .end
            .filter(|it| !matches!(it, End::Lost | End::Retried))
            .or(Some(end));
        if let Watch::Client(token) = watch {
            let why = "the job was aborted while it waited in the queue";
            self.replies.push((*token, Reply::Failed(why.into())));
            return self.finish(ticket, end);
        }
        log::info!("{record} {end}: terminating its processes");
        // It has not reconnected since mosd was restarted, and must not submit itself again.
        if record.job.state == State::Waiting && record.process_exists() {
            let _ = unix::kill(record.job.pid, SIGKILL);
        }
        self.endings.terminate(ticket);
        self.save(&self.entries[&ticket].record);
    }

    /// Notes the exit of a job if the descriptor that is ready is its pidfd.
    pub fn ready(&mut self, token: Token) {
        let entry = self
            .by_token
            .get(&token)
            .and_then(|it| self.entries.get_mut(it));
        let Some(Entry {
            record,
            watch: Watch::Process { pidfd, .. },
        }) = entry
        else {
            return;
        };
        let (ticket, pid, endings) = (record.job.ticket, record.job.pid, &mut self.endings);
        let zombie = procfs::stat(pid)
            .ok()
            .filter(|it| it.start_time == record.start_time);
        if let Some(stat) = &zombie {
            self.tracking.on_exit(record, stat);
        }
        // The kernel shows 0 as the status of a process that mosd may not trace.
        let is_visible = std::fs::read_link(format!("/proc/{pid}/ns/pid")).is_ok();
        let reaped = exit::status_of(pidfd);
        endings.needs_connector &= reaped.is_none();
        let status = zombie
            .map(|it| it.exit_status)
            .filter(|it| *it != 0 || is_visible);
        endings
            .statuses
            .extend(reaped.or(status).map(|status| (ticket, status)));
        endings.exited.entry(ticket).or_insert_with(Instant::now);
    }

    /// Enforces time limits and terminations, and moves the jobs that are over to the history.
    pub fn check_endings(&mut self, now: Instant) {
        while let Some((tid, pid, status)) = self.endings.connector.as_ref().and_then(Exits::take) {
            if let Some(ticket) = self.by_pid.get(&pid) {
                // A thread that ends before its process reports 0.
                let is_over = !procfs::stat(pid).is_ok_and(|it| !it.is_over());
                let map = match status != 0 || is_over && tid == pid {
                    true => &mut self.endings.statuses,
                    false => &mut self.endings.provisional,
                };
                let known = map.entry(*ticket).or_default();
                *known = status.max(*known);
            }
        }
        let time = now_ms();
        let due: Vec<_> = self
            .endings
            .deadlines
            .extract_if(|_, at| *at <= time)
            .collect();
        for (ticket, _) in due {
            if self.entries[&ticket].record.run.started.is_some()
                && !self.endings.exited.contains_key(&ticket)
            {
                self.terminate(ticket, End::TimeLimit);
            }
        }
        self.sweep(now);
        for (ticket, at) in self.endings.exited.clone() {
            let status = self.endings.statuses.get(&ticket).copied();
            let is_awaited = status.is_none()
                && (self.endings.connector.is_some() || !self.endings.needs_connector)
                && now < at + STATUS_DELAY;
            if !is_awaited && !self.endings.terminations.contains_key(&ticket) {
                let status = status.or(self.endings.provisional.get(&ticket).copied());
                self.finish(ticket, status.map_or(End::Unknown, End::of));
            }
        }
        if self.entries.is_empty() || !self.endings.needs_connector {
            self.endings.connector = None;
        }
    }

    /// Signals the processes of the jobs that are being terminated.
    fn sweep(&mut self, now: Instant) {
        if self.endings.terminations.is_empty() || now < self.endings.next_sweep {
            return;
        }
        let mut tagged = tagged_processes();
        self.endings.next_sweep = now + SWEEP_INTERVAL.max(now.elapsed() * 10);
        self.endings.terminations.retain(|ticket, termination| {
            let record = &self.entries[ticket].record;
            // A relay signals the processes of a batch job, even if they are on this machine.
            let mut roots = tagged
                .remove(ticket)
                .filter(|_| !record.job.is_relayed())
                .unwrap_or_default();
            let exists =
                |it: &&(i32, u64)| procfs::stat(it.0).is_ok_and(|stat| stat.start_time == it.1);
            roots.extend(
                termination
                    .processes
                    .iter()
                    .flatten()
                    .filter(exists)
                    .map(|it| it.0),
            );
            let (processes, age) = (processes_of(record, roots), now - termination.since);
            let signals: &[i32] = match termination.processes {
                None => &[SIGTERM, SIGCONT],
                Some(_) if age >= GRACE => &[SIGKILL],
                Some(_) => &[],
            };
            // Oldest first, so that a shell does not start its next command.
            let mut order = Vec::from_iter(&processes);
            order.sort_by_key(|(pid, start_time)| (start_time, pid));
            for (pid, _) in order {
                signals
                    .iter()
                    .for_each(|signal| drop(unix::kill(*pid, *signal)));
            }
            !termination.processes.insert(processes).is_empty() && age < 2 * GRACE
        });
    }
}

/// By job, the processes that have its ticket in their environment. This finds orphans.
fn tagged_processes() -> HashMap<Ticket, Vec<i32>> {
    let (mut tagged, prefix) = (HashMap::<_, Vec<_>>::new(), format!("{TICKETS}="));
    for pid in procfs::processes().unwrap_or_default() {
        // Wardens and their helpers exit by themselves. Reading a process in state D could block.
        if !procfs::stat(pid).is_ok_and(|it| it.state != b'D' && !it.comm.starts_with("mos-")) {
            continue;
        }
        let bytes = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let list = text.split('\0').find_map(|it| it.strip_prefix(&prefix));
        // A guest gets its signals from its deputy.
        let is_host = |pid| procfs::comm(pid).is_ok_and(|it| it == "mos-host");
        let list = list.filter(|_| !ancestry::lineage(pid).any(is_host));
        for number in list.unwrap_or("").split(',').flat_map(str::parse) {
            tagged.entry(Ticket(number)).or_default().push(pid);
        }
    }
    tagged
}

/// The job's process, `roots` and their descendants, as far as they live and belong to its user.
fn processes_of(record: &Record, mut roots: Vec<i32>) -> HashSet<(i32, u64)> {
    let uid = record.job.uid;
    roots.extend(record.process_exists().then_some(record.job.pid));
    let identify = |pid| {
        let stat = procfs::stat(pid).ok().filter(|it| !it.is_over())?;
        (uid == 0 || procfs::status(pid).ok()?.uid == uid).then_some((pid, stat.start_time))
    };
    ancestry::subtrees(roots, |_| true)
        .filter_map(identify)
        .collect()
}
