//! One entry of the process table, and the changes of its location.

use std::io;
use std::net::Ipv4Addr;

use super::request::Requests;
use crate::home::interface::Settings;
use crate::home::mover::store::park;
use crate::home::warden::link::HostId;
use crate::home::warden::tree::Inherited;
use crate::sys::ids::Pid;
use crate::sys::{procfs, tracked, unix};
use crate::wire::control::{Frozen, Place, Returns};
use crate::wire::ctl::ToHost;

pub struct Process {
    pid: Pid,
    start_time: u64,
    pub(super) settings: Settings,
    pub(super) place: Place,
    pub(super) host: Option<HostId>,
    pub(super) native: bool,
    pub(super) requests: Requests,
    /// Why it cannot leave its host, and the host that reported this.
    remote_obstacle: Option<(HostId, String)>,
    exceeded_cpu_mask: bool,
    frozen: Frozen,
    guest_stopped: bool,
    /// It was continued only so that it can return home.
    stop_deferred: bool,
    lost: bool,
    /// The value of `nmigs` for which the migration signal was last sent.
    signalled: u32,
    returns: Option<Returns>,
    proxy_for: Option<Pid>,
    /// Its CPU time, and whether it had children, when the table was last refreshed.
    pub(super) clock: Option<u64>,
    pub(super) is_parent: bool,
}

impl Process {
    pub(super) fn new(pid: Pid, start_time: u64, settings: Settings) -> Process {
        Process {
            pid,
            start_time,
            signalled: settings.nmigs,
            settings,
            place: Place::Home,
            host: None,
            native: false,
            requests: Requests::default(),
            remote_obstacle: None,
            exceeded_cpu_mask: false,
            frozen: park::why(pid.0),
            guest_stopped: false,
            stop_deferred: false,
            lost: false,
            returns: None,
            proxy_for: None,
            clock: None,
            is_parent: false,
        }
    }

    pub(super) fn inheritable(&self) -> Inherited {
        Inherited {
            settings: self.settings.clone(),
            native: self.native,
            exceeded_cpu_mask: self.exceeded_cpu_mask,
        }
    }

    pub(super) fn inherit(&mut self, from: &Inherited) {
        (self.native, self.exceeded_cpu_mask) = (from.native, from.exceeded_cpu_mask);
        (self.settings.nmigs, self.signalled) = (0, 0);
    }

    pub fn is_alive(&self) -> bool {
        self.exists_with(|stat| !stat.is_over())
    }

    /// Like [`Process::is_alive`], but also true of a zombie.
    pub(super) fn exists(&self) -> bool {
        self.exists_with(|_| true)
    }

    fn exists_with(&self, test: impl FnOnce(&procfs::Stat) -> bool) -> bool {
        tracked::exists_with(self.pid.0, |stat| {
            stat.start_time == self.start_time && test(stat)
        })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    pub fn start_time(&self) -> u64 {
        self.start_time
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    pub fn is_home(&self) -> bool {
        self.place == Place::Home
    }

    /// The node of its host, which can be the home node. `None` if it runs natively.
    pub fn node(&self) -> Option<Ipv4Addr> {
        match self.place {
            Place::Away(node) => Some(node),
            _ => None,
        }
    }

    /// Its host's connection. `None` at home, and until a new host has reported.
    pub fn host(&self) -> Option<HostId> {
        self.host
    }

    /// Whether it is believed to be remote although no host is connected.
    pub fn lacks_host(&self) -> bool {
        !self.is_home() && self.host.is_none()
    }

    /// Whether it runs under mosnative, and is neither listed nor migrated.
    pub fn is_native(&self) -> bool {
        self.native
    }

    pub fn set_native(&mut self, native: bool) {
        self.native = native;
    }

    /// Whether it has used CPU features that were hidden from it, and so depends on all of them.
    pub fn exceeded_cpu_mask(&self) -> bool {
        self.exceeded_cpu_mask
    }

    pub fn on_cpu_mask_exceeded(&mut self) {
        self.exceeded_cpu_mask = true;
    }

    pub fn frozen(&self) -> Frozen {
        self.frozen
    }

    /// Reads the state from the process itself, because a killed mover does not report it.
    pub fn refresh_frozen(&mut self) {
        self.frozen = match self.place {
            Place::Home => park::why(self.pid.0),
            _ => Frozen::No,
        };
    }

    /// Changes the reason for which it is frozen, so that it is no longer thawed automatically.
    pub fn refreeze(&mut self, why: Frozen) -> io::Result<()> {
        if why != Frozen::Automatic {
            if let Some(parked) = park::parked(self.pid.0)? {
                park::set_why(self.pid.0, &parked, why)?;
            }
            self.frozen = why;
        }
        Ok(())
    }

    pub fn is_guest_stopped(&self) -> bool {
        self.guest_stopped
    }

    /// Returns the message for its host if the state has changed.
    pub fn set_guest_stopped(&mut self, stopped: bool) -> Option<ToHost> {
        let pid = self.pid.0;
        self.stop_deferred &= !stopped;
        match (std::mem::replace(&mut self.guest_stopped, stopped), stopped) {
            (false, true) => Some(ToHost::Stop { pid }),
            (true, false) => Some(ToHost::Continue { pid }),
            _ => None,
        }
    }

    pub fn defer_stop(&mut self) {
        self.stop_deferred = true;
    }

    pub fn take_deferred_stop(&mut self) -> bool {
        std::mem::take(&mut self.stop_deferred)
    }

    /// How often, and last why, its own actions forced it home.
    pub fn returns(&self) -> Option<&Returns> {
        self.returns.as_ref()
    }

    pub fn count_return(&mut self, why: String) {
        let times = self.returns().map_or(1, |old| old.times.saturating_add(1));
        self.returns = Some(Returns { times, why });
    }

    /// For a mosrun that has restarted a job: the process that it waits for.
    pub fn proxy_for(&self) -> Option<Pid> {
        self.proxy_for
    }

    pub fn become_proxy(&mut self, first: Pid) {
        (self.proxy_for, self.settings.locked) = (Some(first), true);
    }

    /// Why it cannot leave its current host.
    pub fn remote_obstacle(&self) -> Option<String> {
        match &self.remote_obstacle {
            Some((host, why)) if self.host == Some(*host) => Some(why.clone()),
            _ => self.guest_stopped.then(|| "it is stopped".to_owned()),
        }
    }

    pub fn set_remote_obstacle(&mut self, host: HostId, why: Option<String>) {
        self.remote_obstacle = why.map(|why| (host, why));
    }

    pub fn on_remote_fork(&mut self, node: Ipv4Addr) {
        self.place = Place::Away(node);
    }

    /// Records a migration that began at count `nmigs`, unless a host has reported it already.
    pub fn on_departure(&mut self, node: Ipv4Addr, nmigs: u32) {
        if self.settings.nmigs == nmigs {
            (self.place, self.host) = (Place::Away(node), None);
            self.settings.nmigs += 1;
            self.frozen = Frozen::No;
        }
    }

    /// Records that `host` runs the process. Returns false if the report is out of date.
    pub fn on_arrival(&mut self, host: HostId, node: Ipv4Addr, nmigs: u32, stopped: bool) -> bool {
        let current = nmigs >= self.settings.nmigs;
        if current {
            (self.place, self.host) = (Place::Away(node), Some(host));
            (self.settings.nmigs, self.guest_stopped) = (nmigs, stopped);
            self.frozen = Frozen::No;
        }
        current
    }

    pub fn on_return(&mut self) {
        (self.place, self.host, self.guest_stopped) = (Place::Home, None, false);
    }

    /// Returns true the first time.
    pub(super) fn mark_lost(&mut self) -> bool {
        !std::mem::replace(&mut self.lost, true)
    }

    pub fn on_host_lost(&mut self) {
        self.host = None;
    }

    /// Sends the signal set in `/proc/self/sigmig`, once per migration.
    pub fn signal_migration(&mut self) {
        let Settings { sigmig, nmigs, .. } = self.settings;
        let due = std::mem::replace(&mut self.signalled, nmigs) != nmigs;
        if due && sigmig != 0 && unix::kill(self.pid.0, sigmig as i32).is_err() {
            log::debug!("cannot send the migration signal to process {}", self.pid);
        }
    }

    /// The settings that its host needs for balancing.
    pub fn settings_message(&self) -> Option<(HostId, ToHost)> {
        let settings = &self.settings;
        let message = ToHost::Settings {
            pid: self.pid.0,
            locked: settings.locked,
            needmem: settings.needmem,
            decay: settings.decay,
            cleared: settings.cleared,
            cpujob: settings.cpujob,
        };
        Some((self.host?, message))
    }
}
