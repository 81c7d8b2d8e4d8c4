//! The commands of `mosq` that change jobs, and who may use them.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use super::jobs::rank;
use super::scheduler::Scheduler;
use crate::config::QueueConf;
use crate::wire::queue::{
    Action, Caller, DEFAULT_PRIORITY, Job, Reason, Selection, State, Ticket, ToHome,
};

/// Messages, and the homes to send them to.
pub type Outbox = Vec<(Ipv4Addr, ToHome)>;

fn is_privileged(conf: &QueueConf, caller: Caller) -> bool {
    caller.is_admin || conf.privileged.contains(&caller.uid)
}

/// # Errors
///
/// If the caller may not give this priority to a job.
pub fn check_priority(conf: &QueueConf, caller: Caller, priority: u16) -> Result<(), String> {
    if priority >= DEFAULT_PRIORITY || is_privileged(conf, caller) {
        return Ok(());
    }
    Err(format!(
        "permission denied: priorities below {DEFAULT_PRIORITY} are for users listed as privileged in queue.conf"
    ))
}

pub fn apply(
    scheduler: &mut Scheduler,
    caller: Caller,
    (action, selection): (Action, Selection),
    outbox: &mut Outbox,
) -> Result<(), String> {
    let mut jobs = select(scheduler, caller, selection)?;
    jobs.retain(|job| action == Action::Abort || job.state == State::Waiting);
    if jobs.is_empty() {
        return Err("the job is already running".into());
    }
    match action {
        Action::Abort => {
            for job in jobs {
                if job.state == State::Waiting {
                    scheduler.remove(job.ticket);
                }
                outbox.push((job.home, ToHome::Abort(job.ticket)));
            }
        }
        Action::Run => {
            if !scheduler.conf().user_run && !is_privileged(scheduler.conf(), caller) {
                return Err("permission denied: queue.conf has \"user-run no\"".into());
            }
            for job in jobs {
                let cannot = |why| format!("cannot start {}: {why}", job.pid);
                let started = scheduler.force(&job).map_err(cannot)?;
                outbox.extend(started.map(|job| (job.home, ToHome::Update(job))));
            }
        }
        Action::SetPriority(priority) => {
            check_priority(scheduler.conf(), caller, priority)?;
            for job in jobs {
                update(scheduler, Job { priority, ..job }, outbox);
            }
        }
        Action::Advance | Action::Retard => {
            for job in shift(scheduler, caller, &jobs, action)? {
                update(scheduler, job, outbox);
            }
        }
    }
    Ok(())
}

fn update(scheduler: &mut Scheduler, job: Job, outbox: &mut Outbox) {
    scheduler.put(job.clone());
    outbox.push((job.home, ToHome::Update(job)));
}

fn select(scheduler: &Scheduler, caller: Caller, selection: Selection) -> Result<Vec<Job>, String> {
    let matches = |job: &&Job| match selection {
        Selection::Process { home, pid } => (job.home, job.pid) == (home, pid),
        Selection::Id(id) => (job.uid, job.id) == (caller.uid, Some(id)),
    };
    let mut jobs: Vec<Job> = scheduler.jobs().filter(matches).cloned().collect();
    jobs.sort_by_key(rank);
    for job in &jobs {
        if !caller.is_admin && job.uid != caller.uid {
            return Err(format!(
                "permission denied: {} belongs to another user",
                job.pid
            ));
        }
        if !scheduler.is_reachable(job.home) {
            return Err(format!("{}: {}", job.pid, Reason::HomeUnreachable));
        }
    }
    match selection {
        _ if !jobs.is_empty() => Ok(jobs),
        Selection::Process { home, pid } => {
            Err(format!("process {pid} of {home} is not in the queue"))
        }
        Selection::Id(id) => Err(format!("you have no job with ID {} in the queue", id.0)),
    }
}

/// Exchanges each selected job with its neighbor among the jobs of the same priority that the
/// caller controls. Returns the jobs whose position has changed.
fn shift(
    scheduler: &Scheduler,
    caller: Caller,
    selected: &[Job],
    action: Action,
) -> Result<Vec<Job>, String> {
    let selected: HashSet<Ticket> = selected.iter().map(|job| job.ticket).collect();
    let controls = |job: &&Job| {
        let is_permitted = caller.is_admin || job.uid == caller.uid;
        is_permitted && job.state == State::Waiting && scheduler.is_reachable(job.home)
    };
    let mut before: Vec<&Job> = scheduler.jobs().filter(controls).collect();
    before.sort_by_key(|job| rank(job));
    if action == Action::Retard {
        before.reverse();
    }
    let mut after = before.clone();
    for at in 1..after.len() {
        let (neighbor, job) = (after[at - 1], after[at]);
        let passes = selected.contains(&job.ticket) && !selected.contains(&neighbor.ticket);
        if passes && job.priority == neighbor.priority {
            after.swap(at - 1, at);
        }
    }
    let positions = before.into_iter().zip(after);
    let moved: Vec<Job> = positions
        .filter(|(old, new)| old.ticket != new.ticket)
        .map(|(old, new)| Job {
            arrival_ns: old.arrival_ns,
            ..new.clone()
        })
        .collect();
    if moved.is_empty() {
        let end = if action == Action::Retard {
            "last"
        } else {
            "first"
        };
        let whose = if caller.is_admin { "the" } else { "your" };
        return Err(format!(
            "the job is already {end} among {whose} jobs of its priority"
        ));
    }
    Ok(moved)
}
