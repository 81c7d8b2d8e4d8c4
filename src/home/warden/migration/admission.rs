//! Decides what to do with a request, and explains why a process cannot migrate.

use std::io;
use std::net::Ipv4Addr;

use crate::home::mover::Freeze;
use crate::home::mover::capture::shared;
use crate::home::mover::store::park;
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::{Process, Request, Tree, is_stopped};
use crate::image::capture::check;
use crate::image::format::attributes;
use crate::sys::ids::Pid;
use crate::sys::{lent, probe, process, procfs};
use crate::syscall::table::process::TRACES;
use crate::wire::control::{After, Frozen, Outcome, Target};
use crate::wire::hints;
use crate::wire::refusal::Refusal;

pub const STOPPED: &str = "it is stopped";

/// The first decision about a request.
pub enum Admission {
    /// Report this outcome without making the request current.
    Report(Outcome),
    /// Queue it behind the current request.
    Queue,
    /// Make it current. It is retried when the process is free.
    Defer,
    /// Make it current and fail it, so that the reason is recorded.
    Fail(String),
    Thaw,
    Refreeze(Frozen),
    Proceed,
}

/// How an admitted request is carried out.
pub enum Route {
    Freeze(Freeze),
    Checkpoint(After),
    /// Stay at home for the checkpoint of a process tree.
    Hold,
    Depart(Ipv4Addr),
    Forward,
}

/// Remote starts in progress that affect admission.
pub struct Starting {
    /// mosrun has not executed the job's first program yet.
    pub job: bool,
    /// The process is in an in-place exec.
    pub program: bool,
}

/// The outcome of a request that cannot succeed until something changes.
pub fn refused(why: impl std::fmt::Display) -> Outcome {
    Outcome::Stayed(Refusal::lasting(why))
}

/// Whether this is a freeze by policy, which the user can disable.
pub fn is_automatic(to: Target) -> bool {
    let automatic = Frozen::Automatic;
    matches!(to, Target::Freeze { why, .. } if why == automatic)
}

pub fn admit(
    process: &Process,
    request: &Request,
    movers: &Movers,
    home: Ipv4Addr,
    starting: Starting,
) -> Admission {
    let pid = process.pid();
    let refuse = |why| Admission::Report(refused(why));
    let busy = |why| Admission::Report(Outcome::Stayed(Refusal::passing(why)));
    match process.request() {
        _ if process.is_native() => return refuse("it runs natively (mosnative)"),
        Some(_) if !request.may_queue => return busy("another migration is in progress"),
        // The current request cannot finish until the process continues.
        Some(_) if is_stopped(pid) => return refuse(STOPPED),
        Some(_) => return Admission::Queue,
        None if process.is_home() && starting.program => {
            return busy("it is starting a program on another node");
        }
        // Its host may not know yet, and would wait for it.
        None if !process.is_home() && is_stopped(pid) => return refuse(STOPPED),
        None => {}
    }
    if starting.job && request.start.is_none() || movers.holds(pid) {
        return Admission::Defer;
    }
    if process.frozen() != Frozen::No {
        return match request.to {
            Target::Continue => Admission::Thaw,
            Target::Freeze { why, .. } => Admission::Refreeze(why),
            Target::Node(node) if node != home => match waiting_guest_mb(process) {
                Some(_) if is_stopped(pid) => refuse(STOPPED),
                Some(_) => Admission::Proceed,
                None => refuse("it is frozen"),
            },
            Target::Save(_) => refuse("it is frozen"),
            Target::Gather => Admission::Proceed,
            _ => Admission::Report(Outcome::Done),
        };
    }
    match request.to {
        to if is_automatic(to) && !process.settings().freezable => {
            refuse("automatic freezing is disabled for it")
        }
        Target::Node(_) | Target::Hosted if process.is_home() => {
            ptrace_obstacle(process, movers).map_or(Admission::Proceed, Admission::Fail)
        }
        _ => Admission::Proceed,
    }
}

/// The size of a frozen process that may go from its file to a node.
fn waiting_guest_mb(process: &Process) -> Option<u32> {
    park::guest_mb(process.pid().0).filter(|_| process.frozen() == Frozen::Preempted)
}

/// Returns `None` if there is nothing to do.
pub fn route(process: &Process, to: Target, home: Ipv4Addr) -> Option<Route> {
    Some(match (process.node(), to) {
        (_, Target::Continue | Target::Best) | (None, Target::Home) => return None,
        (None, Target::Node(node)) | (Some(node), Target::Hosted) if node == home => return None,
        (None, Target::Freeze { why, kill }) => Route::Freeze(Freeze { why, kill }),
        (None, Target::Save(then)) => Route::Checkpoint(then),
        (None, Target::Gather) => Route::Hold,
        (None, Target::Node(node)) => Route::Depart(node),
        (None, Target::Hosted) => Route::Depart(home),
        _ => Route::Forward,
    })
}

/// Why a process cannot migrate, if it is traced or is a tracer.
pub fn ptrace_obstacle(process: &Process, movers: &Movers) -> Option<String> {
    match movers.foreign_tracer(process.pid()) {
        None => tracing(process, |_| true),
        Some(tracer) => Some(format!("it is being traced by process {tracer}")),
    }
}

/// A tracer stays at home, because each ptrace(2) would bring it back. Only its children are
/// checked, unless it has already returned for ptrace(2).
fn tracing(process: &Process, is_examined: impl Fn(Pid) -> bool) -> Option<String> {
    let attaches = process.returns().is_some_and(|last| last.why == TRACES);
    let threads = procfs::threads(process.pid().0).ok()?;
    let traced = |other: &i32| {
        is_examined(Pid(*other))
            && procfs::status(*other).is_ok_and(|it| threads.contains(&it.tracer))
    };
    let among = |others: io::Result<Vec<i32>>| others.ok()?.into_iter().find(traced);
    let found = among(procfs::children(process.pid().0))
        .or_else(|| attaches.then(procfs::processes).and_then(among))?;
    Some(format!("it is tracing process {found}"))
}

/// Why a process cannot migrate now, as shown to users.
pub fn obstacle(tree: &Tree, movers: &Movers, pid: Pid) -> Option<String> {
    let process = tree.get(pid)?;
    if let Some(progress) = movers.progress(pid) {
        return Some(progress);
    }
    if let Some(first) = process.proxy_for() {
        return Some(format!("it is waiting for process {first}"));
    }
    if !process.is_home() {
        return process.remote_obstacle();
    }
    if movers.holds(pid) {
        // Its current state was set up by the mover.
        return None;
    }
    if process.frozen() != Frozen::No {
        let size = waiting_guest_mb(process);
        return Some(size.map_or("it is frozen".to_owned(), hints::describe_frozen_guest));
    }
    let last = process.last_refusal();
    match shared::areas_to_check(pid.0) {
        Ok(areas) => lent::untraceable()
            .or_else(|| probe::obstacle("the home node"))
            .or_else(|| {
                check::apparent_with(pid.0, &areas, tree.job().filters, tree.fds_to_check(pid))
            })
            // A pool's parent may have a thousand remote children. A request to migrate it examines those too.
            .or_else(|| tracing(process, |other| !tree.is(other, |it| !it.is_home())))
            // Only a mover can detect these.
            .or_else(|| last.filter(|why| attributes::keeps_home(why))),
        Err(_) if !process::sees_others() => {
            Some("/proc is not mounted in its environment".to_owned())
        }
        Err(error) => check::unseen(&error).or(last),
    }
}
