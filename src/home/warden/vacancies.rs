//! Programs that start on other nodes where one has ended before: so they need neither a mover nor another host. Young workers that move there
//! need no other host.

use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;

use crate::config::Optimization;
use crate::home::mover::seize::free_descriptors;
use crate::home::mover::{OutJob, stubs};
use crate::home::warden::proc::Moving;
use crate::home::warden::state::{Follower, Succeeds, Succession, Warden};
use crate::home::warden::successors::{announcement, ids};
use crate::home::warden::vacancy::{Likeness, Vacancy};
use crate::sys::ptrace::{Running, TRACEEXEC};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{abi, process};
use crate::wire::channel::PLACES;
use crate::wire::ctl::{FETCHES, IS_YOUNG, KEPT, NEVER, NOT_NOW};
use crate::wire::frame::write_frame;

/// Most places that are kept: hosts wait there.
const MOST: usize = 64;

impl Warden {
    /// The guest of process `pid` is about to end: whether its place is kept. `about`: on which node that is, and the descriptor of the channel.
    pub fn keeps_place(&mut self, pid: i32, mode: u32, about: u64) -> Response {
        if self.runs.is_none() || !Optimization::HostReuse.is_enabled() {
            return Response::Value(NEVER);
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
            Ok(mut vacancy) => {
                vacancy.fetches = mode == FETCHES;
                self.vacancies.push(vacancy);
            }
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

    /// Takes a place for the process of a mover, if that is a young worker. One that stays for long is better off with a host of its own, which watches what it
    /// writes.
    pub fn place_for_young(&mut self, job: &OutJob) -> Option<Vacancy> {
        let plain = !job.survives && !job.private && !job.parked && job.plugs.is_empty();
        let is_brief = self.runs.as_ref()?.is_brief_worker(job.pid);
        if !Optimization::WorkerTemplates.is_enabled()
            || !job.is_young
            || !is_brief
            || !plain
            || self.vacancies.is_empty()
        {
            return None;
        }
        let like = self.likeness(job.pid).ok()?;
        let fits = |vacancy: &Vacancy| vacancy.fetches && vacancy.fits(job.node, &like);
        let at = self.vacancies.iter().rposition(fits)?;
        Some(self.vacancies.swap_remove(at))
    }

    /// A mover asks by which key it is to make digests.
    pub fn tell_key(&mut self, mover: u64) {
        if let Some(mover) = self.movers.get_mut(&mover) {
            // The end of one that was killed is found.
            let _ = write_frame(&mut mover.stream, &self.key);
        }
    }

    /// The deputy of a young process gets the channel to the place that its mover has. `about`: the length of its image, and the descriptor of the
    /// channel. `None`: the call has its answer.
    pub fn moves_in(&mut self, call: &Notification, pid: i32, about: u64) -> Option<Response> {
        let mut its = self.movers.values_mut().filter(|mover| mover.pid == pid);
        let Some((mut place, (node, nmigs))) =
            its.find_map(|mover| mover.out.and_then(|out| Some((mover.place.take()?, out))))
        else {
            return Some(Response::Error(abi::EBUSY));
        };
        let told = announcement(pid, about >> 32 | IS_YOUNG);
        let (channel, fd) = (&mut place.channel, about as u32 as i32);
        let given = channel.write_all(&told);
        if let Err(error) =
            given.and_then(|()| self.listener.answer_at(call.id, channel.as_fd(), fd))
        {
            log::debug!("{pid} does not move into a place on {node}: {error}");
            return Some(Response::Error(abi::EBUSY));
        }
        self.departed(pid, node, nmigs);
        None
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
        lost: stubs::lost(*there.ip()),
        ids: ids(pid)?,
        pidfd: process::pidfd_open(pid)?,
        stage: Succeeds::Awaited,
        start: Some(start),
        fetches: vacancy.fetches,
    };
    // It stops at the end of the call, whatever comes of that.
    Running::seize(pid, TRACEEXEC)?.interrupt()?;
    Ok(succession)
}
