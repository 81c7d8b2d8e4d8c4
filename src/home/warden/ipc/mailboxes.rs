//! Mailboxes (`direct_communication(7)`). At home, each mailbox fd is a placeholder pipe.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use crate::home::warden::link::{HostId, Mosd, Notifications};
use crate::home::warden::migration::Movers;
use crate::home::warden::tree::{Process, Tree, next_scan};
use crate::sys::abi::{EACCES, EINVAL, ESRCH, SIGIO};
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::Notification;
use crate::sys::{plug, procfs, unix};
use crate::wire::channel::Token;
use crate::wire::control::{Frozen, Target, ToMosd};
use crate::wire::ctl::ToHost;
use crate::wire::frame::write_frame;
use crate::wire::mail::{Doorway, Lead, Plug, Sender, Stream};

/// The interval of scans for processes that need a host. It grows while all of them have one.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// A placeholder above fd 2 may be inherited and never used. Its process gets a host after this time.
const GRACE: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct Mailboxes {
    /// By inode.
    placeholders: HashMap<u64, Plug>,
    /// How often each placeholder has been filled, modulo 2^16.
    generations: HashMap<u64, u16>,
    /// The mailbox state of processes that have no host.
    parked: HashMap<Pid, File>,
    lookups: Vec<Lookup>,
    scan_at: Option<Instant>,
    backoff: Duration,
    hostless_since: HashMap<Pid, Instant>,
}

/// A sender that waits for the location of a mailbox.
pub struct Lookup {
    connection: TcpStream,
    pid: Pid,
    stream: Stream,
    from: Sender,
    forwarded_to: Option<HostId>,
}

/// What a scan has found so far.
#[derive(Default)]
pub struct Scan {
    inodes: Vec<u64>,
    found_hostless: bool,
}

impl Mailboxes {
    /// Installs a placeholder in the deputy and returns its fd.
    pub fn create(
        &mut self,
        call: &Notification,
        listener: &Notifications,
        what: Plug,
    ) -> io::Result<i32> {
        let (pipe, inode) = plug::make(match what {
            Plug::To(_) => plug::FULL,
            Plug::Mailbox(_) => 0,
        })?;
        let fd = listener.add_fd(call.id, pipe.as_fd())?;
        self.placeholders.insert(inode, what);
        self.scan_soon();
        Ok(fd)
    }

    /// Sets the readiness of a placeholder.
    pub(crate) fn set_level(
        &mut self,
        pid: Pid,
        Fd(fd): Fd,
        bytes: u16,
        generation: u16,
    ) -> io::Result<i32> {
        let inode = plug::inode(&procfs::descriptor(pid.0, fd)?)
            .filter(|inode| {
                self.placeholders.contains_key(inode) && usize::from(bytes) <= plug::FULL
            })
            .ok_or(io::Error::from_raw_os_error(EINVAL))?;
        self.generations.insert(inode, generation);
        plug::fill(pid.0, fd, bytes.into(), false).map(|()| 0)
    }

    pub(crate) fn discard_parked(&mut self, pid: Pid) {
        self.parked.remove(&pid);
    }

    /// Gives the deputy a file for its mailbox state.
    pub(crate) fn create_parked(
        &mut self,
        call: &Notification,
        listener: &Notifications,
        pid: Pid,
    ) -> io::Result<i32> {
        let file = unix::memfd(c"mos-mail")?;
        let fd = listener.add_fd(call.id, file.as_fd())?;
        self.parked.insert(pid, file);
        Ok(fd)
    }

    pub fn parked(&self, pid: Pid) -> Option<&File> {
        self.parked.get(&pid)
    }

    /// Wakes a deputy that polls a placeholder.
    pub fn on_message(&self, pid: Pid, fd: Fd, generation: u32, signal: bool) {
        if let Ok(name) = procfs::descriptor(pid.0, fd.0)
            && let Some(inode) = plug::inode(&name)
            && self.generations.get(&inode) == Some(&(generation as u16))
            && let Err(error) = plug::fill(pid.0, fd.0, 1, true)
        {
            log::debug!("cannot wake {pid} for a message: {error}");
        }
        if signal && unix::kill(pid.0, SIGIO).is_err() {
            log::debug!("cannot send SIGIO to process {pid}");
        }
    }

    /// Reports all mailboxes to a restarted mosd.
    pub fn report_all(&self, mosd: &mut Mosd) {
        for placeholder in self.placeholders.values() {
            if let Plug::Mailbox(pid) = *placeholder {
                mosd.send(&ToMosd::Mailbox { pid });
            }
        }
    }

    /// Returns false if the connection is unusable.
    pub fn add_lookup(
        &mut self,
        pid: Pid,
        stream: Stream,
        from: Sender,
        connection: TcpStream,
    ) -> bool {
        if connection.set_nonblocking(true).is_err() {
            return false;
        }
        self.lookups.push(Lookup {
            connection,
            pid,
            stream,
            from,
            forwarded_to: None,
        });
        self.scan_soon();
        true
    }

    /// The lookups to send to the host of `pid`. Without a host, they keep waiting.
    pub fn forward_lookups(&mut self, tree: &Tree, pid: Pid) -> Vec<(HostId, ToHost)> {
        let mut messages = Vec::new();
        if let Some(host) = tree.get(pid).and_then(Process::host) {
            for lookup in self.lookups.iter_mut().filter(|lookup| lookup.pid == pid) {
                if lookup.forwarded_to.replace(host) != Some(host) {
                    let (pid, stream, from) = (pid.0, lookup.stream, lookup.from);
                    messages.push((host, ToHost::Letters { pid, stream, from }));
                }
            }
        } else if !tree.is_alive(pid) {
            self.answer(&Lead::Nobody { errno: ESRCH }, |lookup| lookup.pid == pid);
        }
        messages
    }

    /// A host has accepted a sender with `token`, or has refused it.
    pub fn on_lookup_reply(&mut self, tree: &Tree, pid: Pid, stream: Stream, token: Option<Token>) {
        if let Some(node) = tree.get(pid).and_then(Process::node) {
            let lead = match token {
                Some(door) => Lead::There(Doorway { node, door }),
                None => Lead::Nobody { errno: EACCES },
            };
            self.answer(&lead, |lookup| lookup.pid == pid && lookup.stream == stream);
        }
    }

    fn answer(&mut self, lead: &Lead, which: impl FnMut(&mut Lookup) -> bool) {
        for mut lookup in self.lookups.extract_if(.., which) {
            // A sender that has migrated asks again.
            let _ = write_frame(&mut lookup.connection, lead);
        }
    }

    pub fn on_hosted(&mut self, pid: Pid) {
        self.parked.remove(&pid);
        self.hostless_since.remove(&pid);
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.scan_at
    }

    /// Call when a process may have come to need a host.
    pub fn scan_soon(&mut self) {
        if !self.placeholders.is_empty() {
            let soon = Instant::now() + MIN_INTERVAL;
            self.scan_at = Some(self.scan_at.map_or(soon, |at| at.min(soon)));
            self.backoff = Duration::ZERO;
        }
    }

    /// Scans one process. Returns true if it should be given a host now.
    pub fn scan(
        &mut self,
        scan: &mut Scan,
        process: &Process,
        movers: &Movers,
        now: Instant,
    ) -> bool {
        let pid = process.pid();
        let open = self.open_placeholders(pid);
        scan.inodes.extend(open.iter().map(|(_, inode)| *inode));
        scan.found_hostless |= !open.is_empty() && process.host().is_none();
        let idle = process.is_home()
            && !process.has_request()
            && process.frozen() == Frozen::No
            && !process.is_native();
        if open.is_empty() || movers.holds(pid) || !idle {
            self.hostless_since.remove(&pid);
            return false;
        }
        let since = *self.hostless_since.entry(pid).or_insert(now);
        self.parked.contains_key(&pid)
            || open.iter().any(|(fd, _)| *fd <= 2)
            || now >= since + GRACE
    }

    /// Forgets closed placeholders. Returns the processes that senders are waiting for.
    pub fn prune(&mut self, Scan { inodes, .. }: &Scan) -> Vec<Pid> {
        self.placeholders.retain(|inode, _| inodes.contains(inode));
        self.generations.retain(|inode, _| inodes.contains(inode));
        self.lookups.iter().map(|lookup| lookup.pid).collect()
    }

    pub fn schedule(&mut self, scan: &Scan, begun: Instant) {
        let needed = !self.placeholders.is_empty() || !self.lookups.is_empty();
        let period = self.period(!scan.found_hostless);
        self.scan_at = needed.then(|| next_scan(begun, period));
    }

    fn period(&mut self, all_have_hosts: bool) -> Duration {
        self.backoff = match all_have_hosts && self.lookups.is_empty() {
            true => (2 * self.backoff).clamp(MIN_INTERVAL, MAX_INTERVAL),
            false => Duration::ZERO,
        };
        self.backoff.max(MIN_INTERVAL)
    }

    /// The fd and inode of each placeholder that `pid` can use.
    fn open_placeholders(&self, pid: Pid) -> Vec<(i32, u64)> {
        let pipes = plug::pipes(pid.0).into_iter().flatten();
        let usable = pipes.filter(|(_, inode)| match self.placeholders.get(inode) {
            Some(Plug::Mailbox(owner)) => *owner == pid.0,
            other => other.is_some(),
        });
        usable.collect()
    }

    /// The placeholders of `pid` by inode, for a mover.
    pub fn placeholders(&self, pid: Pid) -> Vec<(u64, Plug)> {
        if self.placeholders.is_empty() {
            return Vec::new();
        }
        let open = self.open_placeholders(pid).into_iter();
        open.map(|(_, inode)| (inode, self.placeholders[&inode]))
            .collect()
    }

    pub fn are_used_by(&self, pid: Pid) -> bool {
        !self.placeholders(pid).is_empty()
    }

    /// A process that uses mailboxes and is sent home gets a host there.
    pub fn adjust_target(&self, tree: &Tree, pid: Pid, to: Target) -> Target {
        let remote = tree.is(pid, |process| !process.is_home());
        match to {
            Target::Home if remote && self.are_used_by(pid) => Target::Hosted,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_are_rare_while_nobody_needs_a_host() {
        let mut mail = Mailboxes::default();
        mail.scan_soon();
        assert_eq!(mail.scan_at, None);
        mail.placeholders.insert(7, Plug::Mailbox(1));
        let periods = [(); 8].map(|()| mail.period(true).as_millis());
        assert_eq!(periods, [20, 40, 80, 160, 320, 640, 1000, 1000]);
        mail.scan_at = Some(Instant::now() + MAX_INTERVAL);
        mail.scan_soon();
        assert!(
            mail.scan_at
                .is_some_and(|at| at <= Instant::now() + MIN_INTERVAL)
        );
        let periods = [true, true, false].map(|all| mail.period(all).as_millis());
        assert_eq!(periods, [20, 40, 20]);
    }
}
