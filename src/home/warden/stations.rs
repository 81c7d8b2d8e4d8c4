//! A job that was put on a node stays there (`mosrun -L` with a place). A process of it that has to come home for a call keeps that node as its
//! *station*, and so do the children that it makes at home. Programs that they execute start there, and they go there themselves when nothing holds them
//! any more.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use crate::home::warden::proc::{Moving, Proc};
use crate::home::warden::runs::program_of;
use crate::home::warden::state::Warden;
use crate::home::warden::station::Station;
use crate::sys::seccomp::Notification;
use crate::sys::{procfs, stub};
use crate::wire::control::{Frozen, Place, Target};

const MAY_EXECUTE: u32 = 0o111;
const SET_IDS: u32 = 0o6000;

impl Warden {
    /// A process is about to come home for what it does.
    pub fn notes_station(&mut self, pid: i32) {
        if self.has_stations
            && let Some(proc) = self.procs.get_mut(&pid)
            && let Place::Away(node) = proc.place
            && node != self.me
        {
            let times = proc.returns.as_ref().map_or(0, |returns| returns.times);
            proc.station = Some(Station::new(node, times, Instant::now()));
        }
    }

    /// A process is away again, or somebody has said where it is to be. Children that it has made until now keep what they have inherited.
    pub fn forget_station(&mut self, pid: i32) {
        if self.procs.get(&pid).is_some_and(|p| p.station.is_some()) {
            self.know_children(pid);
        }
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.station = None;
        }
    }

    /// mosd orders a process to a place. Who wants one at home is not to see the next one leave.
    pub fn is_ordered_to(&mut self, pid: i32, to: Target) {
        match to {
            Target::Node(node) if node != self.me => self.forget_station(pid),
            Target::Node(_) | Target::Home => self.give_up_stations(|_| true),
            _ => {}
        }
    }

    /// Nobody goes back to these nodes.
    pub fn give_up_stations(&mut self, which: impl Fn(Ipv4Addr) -> bool) {
        for proc in self.procs.values_mut() {
            proc.station.take_if(|station| which(station.node));
        }
    }

    /// Where the program is to start that a process at home is about to execute.
    pub fn station_of_program(&mut self, call: &Notification) -> Option<Ipv4Addr> {
        let pid = call.pid;
        let is_any = self.procs.values().any(|proc| proc.station.is_some());
        if !is_any || stub::is_inside(call.ip) || !is_plain_program(call) {
            return None;
        }
        self.know(pid);
        self.seen_at(pid, false);
        let is_kept = self.is_awaited(pid, call) || self.is_kept(pid).is_some();
        self.free_station(pid).filter(|_| !is_kept)
    }

    /// Whether anybody waits at home for his way back.
    pub fn are_any_stationed(&self) -> bool {
        self.procs.values().any(|proc| waiting(proc).is_some())
    }

    /// Those whose time has come go back, if they can.
    pub fn send_to_stations(&mut self, now: Instant) {
        let is_due = |proc: &Proc| waiting(proc).is_some_and(|station| station.is_due(now));
        let due = self.procs.iter().filter(|(_, proc)| is_due(proc));
        for pid in due.map(|(pid, _)| *pid).collect::<Vec<i32>>() {
            let lives = self.alive(pid);
            if let Some(proc) = self.procs.get_mut(&pid) {
                proc.station = proc.station.filter(|_| lives).map(|its| its.put_off(now));
            }
            if !lives {
                continue;
            }
            self.know_children(pid);
            if let Some(node) = self.free_station(pid)
                && !self.is_deputy(pid)
                && self.is_kept(pid).is_none()
                && self.why_not(pid).is_none()
            {
                self.order(pid, Moving::new(None, Target::Node(node)));
            }
        }
    }

    /// The station of a process with which nothing else is being done.
    fn free_station(&self, pid: i32) -> Option<Ipv4Addr> {
        let proc = self.procs.get(&pid)?;
        let is_free = !proc.is_busy()
            && proc.frozen == Frozen::No
            && !proc.onlookers.are_about()
            && !self.is_held(pid)
            && self.gathering.is_none()
            && self.client.is_some();
        Some(waiting(proc).filter(|_| is_free)?.node)
    }

    fn know_children(&mut self, pid: i32) {
        for child in procfs::children(pid).unwrap_or_default() {
            self.know(child);
        }
    }
}

/// The station of a process at home that has not been left to the balancer since.
fn waiting(proc: &Proc) -> Option<&Station> {
    let waits = proc.place == Place::Home && proc.settings.locked && !proc.native;
    proc.station.as_ref().filter(|_| waits)
}

/// Whether a call names a program that has no rights of its own. Many look for one in one directory after the other.
fn is_plain_program(call: &Notification) -> bool {
    let file = program_of(call).and_then(|name| std::fs::metadata(OsStr::from_bytes(&name)).ok());
    file.is_some_and(|file| {
        file.is_file() && file.mode() & MAY_EXECUTE != 0 && file.mode() & SET_IDS == 0
    })
}
