//! Programs that start on other nodes where one has ended before: so they need neither a mover nor another host.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use crate::home::mover::seize::free_descriptors;
use crate::home::warden::proc::Moving;
use crate::home::warden::state::{Follower, Succeeds, Succession, Warden};
use crate::home::warden::successors::ids;
use crate::home::warden::vacancy::{Likeness, Vacancy};
use crate::sys::process;
use crate::sys::ptrace::{Running, TRACEEXEC};
use crate::sys::seccomp::Response;
use crate::wire::channel::PLACES;
use crate::wire::ctl::{KEPT, NEVER, NOT_NOW};

/// Most places that are kept: hosts wait there.
const MOST: usize = 64;

impl Warden {
    /// The guest of process `pid` is about to end: whether its place is kept. `about`: on which node that is, and the descriptor of the channel.
    pub fn keeps_place(&mut self, pid: i32, about: u64) -> Response {
        let Some(runs) = &self.runs else {
            return Response::Value(NEVER);
        };
        if runs.is_worker(pid) {
            // Others like it will follow, which need a mover and a host each.
            return Response::Value(NOT_NOW);
        }
        self.vacancies.retain(|vacancy| !vacancy.is_spent());
        if self.vacancies.len() >= MOST {
            return Response::Value(NOT_NOW);
        }
        let (node, fd) = (Ipv4Addr::from((about >> 32) as u32), about as u32 as i32);
        let vacancy = self
            .likeness(pid)
            .and_then(|like| Vacancy::of(pid, fd, node, like));
        match vacancy {
            Ok(vacancy) => self.vacancies.push(vacancy),
            Err(error) => {
                log::debug!("the place of {pid} is not kept: {error}");
                return Response::Value(NOT_NOW);
            }
        }
        Response::Value(KEPT)
    }

    fn likeness(&self, pid: i32) -> io::Result<Likeness> {
        Likeness::of(pid, self.inherited_of(pid).settings.unsupported)
    }

    /// A process is about to execute a program that is to start on `node`: whether it can begin in such a place, and is seen to.
    pub fn begins_in_place(&mut self, pid: i32, node: Ipv4Addr) -> bool {
        let Ok(like) = self.likeness(pid) else {
            return false;
        };
        let fits = |vacancy: &Vacancy| vacancy.fits(node, &like);
        let Some(at) = self.vacancies.iter().rposition(fits) else {
            return false;
        };
        if self.is_waited_for_unseen(pid) {
            return false;
        }
        let cpu_away_ns = self.ledger.own(pid);
        let Some(proc) = self.procs.get_mut(&pid).filter(|proc| !proc.is_busy()) else {
            return false;
        };
        let start = Follower {
            node,
            nmigs: proc.settings.nmigs,
            cpu_away_ns,
        };
        match succession(pid, self.vacancies.swap_remove(at), start) {
            Ok(succession) => {
                proc.moving = Some(Moving::start(node, true));
                self.successions.insert(pid, succession);
                true
            }
            Err(error) => {
                log::debug!("{pid} does not begin in a place on {node}: {error}");
                false
            }
        }
    }
}

/// Traces a process whose next program begins there.
fn succession(pid: i32, vacancy: Vacancy, start: Follower) -> io::Result<Succession> {
    let SocketAddr::V4(there) = vacancy.channel.peer_addr()? else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let free = free_descriptors(pid, 1).map_err(io::Error::other)?;
    let succession = Succession {
        channel: vacancy.channel.into(),
        fd: free[0],
        base: PLACES[0],
        lost: format!("\nmosrun: Lost communication with {}\n", there.ip()),
        ids: ids(pid)?,
        pidfd: process::pidfd_open(pid)?,
        stage: Succeeds::Awaited,
        start: Some(start),
    };
    // It stops at the end of the call, whatever comes of that.
    Running::seize(pid, TRACEEXEC)?.interrupt()?;
    Ok(succession)
}
