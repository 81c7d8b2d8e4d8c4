//! Tracks where processes run. Reports of hosts and movers can arrive in any order, or never.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use crate::config::links;
use crate::home::mover::inject::stubs;
use crate::home::mover::recovery;
use crate::home::warden::Warden;
use crate::home::warden::link::HostId;
use crate::home::warden::migration::Departure;
use crate::home::warden::migration::admission::{self, refused};
use crate::home::warden::mm::ReaderAction;
use crate::home::warden::tree::{Process, is_stopped};
use crate::sys::cgroup::Cgroups;
use crate::sys::ids::Pid;
use crate::sys::process_fd::ProcessFd;
use crate::sys::seccomp::Notification;
use crate::sys::stub::Snapshot;
use crate::sys::{lent, procfs, stub, tracked, unix};
use crate::wire::channel::STUB_SIZE;
use crate::wire::control::Target;
use crate::wire::ctl::ToHost;
use crate::wire::ctl_ext::ToHostExt;

/// The node to which the deputy that makes `call` is connected.
pub(super) fn channel_node(pid: Pid, call: &Notification) -> Option<Ipv4Addr> {
    let stub = Snapshot::read(pid.0, stub::first_of(call.ip)?).ok()?;
    let channel = tracked::copy_of_descriptor(pid.0, stub.channel()).ok()?;
    match links::peer_node(&channel.into()).ok()? {
        IpAddr::V4(node) => Some(node),
        IpAddr::V6(_) => None,
    }
}

/// Whether a deputy's first thread is blocked although its channel has ended.
pub(super) fn is_blocked_without_owner(pid: Pid) -> io::Result<bool> {
    let tid = procfs::living(pid.0);
    // Test for blocking first: a running thread may switch from an ended channel to its previous one.
    let ip = lent::traces(tid, || procfs::blocked_at(tid), drop)?;
    let Some(ip) = ip.filter(|ip| stub::is_inside(*ip)) else {
        return Ok(false);
    };
    let fd = Snapshot::read(pid.0, ip & !(STUB_SIZE - 1))?.channel();
    ProcessFd::of(pid.0, fd).has_ended()
}

impl Warden {
    /// Returns false if the host is gone.
    pub(crate) fn send_host(&mut self, host: HostId, message: &ToHost) -> bool {
        let sent = self.hosts.send(host, message);
        if !sent {
            self.on_host_closed(host);
        }
        sent
    }

    pub(crate) fn send_hosts(&mut self, messages: impl IntoIterator<Item = (HostId, ToHost)>) {
        for (host, message) in messages {
            self.send_host(host, &message);
        }
    }

    pub(crate) fn forward_lookups(&mut self, pid: Pid) {
        let lookups = self.mailboxes.forward_lookups(&self.tree, pid);
        self.send_hosts(lookups);
    }

    pub(crate) fn on_departure(&mut self, pid: Pid, to: Departure) {
        self.tree
            .update(pid, |it| it.on_departure(to.node, to.nmigs));
        self.check_soon(pid);
    }

    /// `host` reports that it runs `pid`. This is also how a new warden learns of remote processes.
    pub(crate) fn on_arrival(
        &mut self,
        host: HostId,
        pid: Pid,
        node: Ipv4Addr,
        nmigs: u32,
        stopped: bool,
    ) {
        self.summarize(|it| it.on_arrival(host, pid, node));
        if self.tree.may_contain(pid) {
            self.register(pid);
        }
        if nmigs > 0 && self.tree.is(pid, |it| it.settings().nmigs == 0) && !self.movers.has(pid) {
            self.survivors.adopt(&self.tree, pid, nmigs);
        }
        // The lost host may connect again.
        let is_known = self.tree.is(pid, |it| it.settings().nmigs == nmigs);
        let process = self.tree.get_mut(pid);
        if !process.is_some_and(|it| it.on_arrival(host, node, nmigs, stopped)) {
            return;
        }
        self.accounting().set_remote(pid, true);
        if self.recoveries.is_pending(pid) && !is_known {
            self.on_recovered(pid, node);
        }
        self.unpin(pid);
        self.tree.update(pid, Process::notify_migration);
        self.send_hosts(self.tree.get(pid).and_then(Process::settings_message));
        self.forward(pid);
        self.sync_stop(pid);
        self.mailboxes.on_hosted(pid);
        self.forward_lookups(pid);
        self.survivors.on_arrival(&self.tree, pid);
        self.check_soon(pid);
        // A remote fork needs no permission, so the limit applies only now.
        if nmigs == 0 && node != self.home() && self.fd_shortage(pid).is_some() {
            self.recall(pid);
        }
    }

    /// `host` no longer has `pid`, which may already be with another host.
    pub(crate) fn on_host_left(&mut self, host: HostId, pid: Pid, threads: Vec<(i32, u64)>) {
        let was_current = self.tree.is(pid, |it| it.host() == Some(host));
        let elsewhere = !was_current && self.tree.is(pid, |it| !it.is_home());
        let is_leaving = self.movers.departure(pid).is_some() || self.recoveries.is_pending(pid);
        if self.tree.is_alive(pid) && (elsewhere || is_leaving) {
            return;
        }
        self.mailboxes.scan_soon();
        self.cpu_times.record_threads(pid, threads);
        self.accounting().set_remote(pid, false);
        if was_current {
            self.on_return(pid);
            self.leases.release(pid);
        }
    }

    /// `pid` runs natively at home again.
    pub(super) fn on_return(&mut self, pid: Pid) {
        match self.recoveries.is_pending(pid) {
            true => self.on_recovered(pid, self.home()),
            false => self.record_rollback(pid),
        }
        if let Some(process) = self.tree.get_mut(pid) {
            process.on_return();
            if process.take_deferred_stop() {
                let _ = unix::kill(pid.0, unix::SIGSTOP);
            }
            self.readers.release(pid);
            self.check_soon(pid);
            self.mailboxes.scan_soon();
            self.resume_start(pid);
        }
    }

    /// Registers the caller of a syscall, and updates its location: only a deputy calls from a stub.
    pub(crate) fn locate(&mut self, pid: Pid, call: &Notification) {
        self.register(pid);
        let is_home = self.tree.get(pid).map(Process::is_home);
        match (is_home, stub::is_inside(call.ip)) {
            (Some(false), false) => {
                self.on_return(pid);
                self.retry(pid);
            }
            (Some(true), true) => {
                if let Some(departure) = self.movers.departure(pid) {
                    self.on_departure(pid, departure);
                } else if self.tree.is(pid, |it| it.settings().nmigs == 0)
                    && !self.movers.has(pid)
                    && !self.execs.is_pending(pid)
                    && let Some(node) = channel_node(pid, call)
                {
                    // It was forked remotely, and its parent has exited or returned since.
                    self.tree.update(pid, |it| it.on_remote_fork(node));
                    self.check_soon(pid);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn on_host_closed(&mut self, host: HostId) {
        let Some(connection) = self.hosts.remove(host) else {
            return;
        };
        let pid = connection.pid();
        self.movers.on_host_closed(host);
        self.summarize(|it| it.on_host_closed(host));
        self.tree.update(pid, |it| it.withdraw_from(host));
        if self.tree.is(pid, |it| it.host() == Some(host)) {
            self.wake_deputy(pid);
            self.tree.update(pid, Process::on_host_lost);
            self.check_soon(pid);
            self.detect_rollback(pid);
        } else if self
            .tree
            .is(pid, |it| self.survivors.mode(it).is_some() && it.is_home())
            && recovery::has_point(pid.0)
        {
            // A host that fails reports that the process has left.
            self.wake_deputy(pid);
            self.check_soon(pid);
        }
        self.retry(pid);
    }

    pub(crate) fn detect_rollback(&mut self, pid: Pid) {
        if self.tree.is(pid, Process::lacks_host) && !self.execs.is_deputy(pid) {
            self.on_return(pid);
            self.retry(pid);
        }
    }

    /// Interrupts a deputy, which cannot notice in a blocking syscall that its host or mover is gone.
    /// One that still has an owner is left alone, because an interruption would shorten a transfer.
    /// If that is unknown, it is interrupted, since it might otherwise block forever.
    pub(super) fn wake_deputy(&mut self, pid: Pid) {
        if !self.movers.holds(pid)
            && is_blocked_without_owner(pid).unwrap_or(true)
            && stubs::serving(pid.0).is_ok_and(|base| base.is_some())
        {
            let (id, any_thread) = (self.next_id(), Pid(procfs::living(pid.0)));
            if !self.movers.interrupt(id, None, pid, any_thread) {
                self.name_process_limit(pid);
            }
        }
    }

    pub(crate) fn on_interrupt_done(&mut self, id: u64) {
        if let Some((pid, host)) = self.movers.finish_interrupt(id)
            && !host.is_some_and(|host| self.send_host(host, &ToHost::Interrupted { pid: pid.0 }))
        {
            self.accounting().restart_waits(pid);
            self.retry(pid);
            self.run_queues(pid);
        }
    }

    /// `host` has stopped its guest while this warden was in a frozen cgroup.
    pub(crate) fn on_guest_suspended(&mut self, host: HostId, pid: Pid) {
        if let Some(process) = self.tree.get_mut(pid).filter(|it| it.host() == Some(host)) {
            process.set_guest_stopped(true);
            self.sync_stop(pid);
        }
    }

    /// Continues a stopped process until it is home, because a stopped deputy cannot take it back.
    pub(crate) fn recall_stopped(&mut self, host: HostId, pid: Pid) {
        if self.tree.is(pid, |it| it.host() == Some(host))
            && is_stopped(pid)
            && !Cgroups::of(procfs::living(pid.0)).is_frozen()
            && unix::kill(pid.0, unix::SIGCONT).is_ok()
        {
            self.tree.update(pid, Process::defer_stop);
            self.sync_stop(pid);
            if !self.tree.is(pid, Process::has_request) {
                self.send_to(pid, Target::Home);
            }
        }
    }

    /// Stops or continues a guest to match its deputy. A traced process is recalled once it runs.
    pub(crate) fn sync_stop(&mut self, pid: Pid) {
        let Some(process) = self.tree.get_mut(pid) else {
            return;
        };
        let Some(host) = process.host() else { return };
        let (mut thread, mut stat) = (pid.0, procfs::thread_stat(pid.0));
        if !stat.as_ref().is_ok_and(|it| !it.exiting) {
            thread = procfs::living(pid.0);
            stat = procfs::thread_stat(thread);
        }
        let tracer = self.movers.foreign_tracer(Pid(thread));
        let stopped = stat
            .is_ok_and(|stat| stat.state == b'T' || stat.state == b't' && tracer.is_some())
            || Cgroups::of(thread).is_frozen();
        if let Some(message) = process.set_guest_stopped(stopped) {
            self.send_host(host, &message);
        }
        if stopped {
            let process = self.tree.get_mut(pid);
            if let Some(next) = process.and_then(|it| it.take_queued(|next| next.id.is_some())) {
                self.report(pid, &next, refused(admission::STOPPED));
            }
        } else if let Some(tracer) = tracer {
            self.recall_for_reader(pid, &format!("process {tracer} is tracing it"));
        }
    }

    /// Acts for the processes that are blocked reading the memory of `pid`.
    pub(crate) fn serve_readers(&mut self, pid: Pid) {
        let process = self.tree.get(pid);
        let refuse = match process.and_then(|process| self.readers.next_action(process)) {
            None => false,
            Some(ReaderAction::Refuse) => true,
            Some(ReaderAction::Recall) => {
                !self.recall_for_reader(pid, "another process reads its memory")
            }
            Some(ReaderAction::Fetch {
                host,
                pages,
                overdue,
            }) => {
                for at in pages {
                    self.send_host(host, &ToHost::Show { pid: pid.0, at });
                }
                overdue
            }
        };
        if refuse {
            self.readers.refuse(&self.tree, pid);
        }
    }

    /// Brings a process home without ending its pinning.
    pub(super) fn recall(&mut self, pid: Pid) {
        if let Some(process) = self.tree.get(pid) {
            self.pins.on_forced_return(process, self.tree.job().home);
        }
        self.send_to(pid, Target::Home);
    }

    fn recall_for_reader(&mut self, pid: Pid, why: &str) -> bool {
        let process = self.tree.get_mut(pid);
        let allowed = process.is_some_and(|process| self.readers.try_recall(process, why));
        if allowed {
            self.recall(pid);
        }
        allowed
    }

    pub(crate) fn recall_for_writers(&mut self) {
        for pid in self.leases.holders().collect::<Vec<_>>() {
            self.recall_for_writer(pid);
        }
    }

    pub(crate) fn recall_for_writer(&mut self, pid: Pid) {
        let Some(process) = self.tree.get(pid).filter(|it| self.leases.must_return(it)) else {
            return;
        };
        // A stopped process cannot migrate.
        if let Some(host) = process.host().filter(|_| process.is_guest_stopped()) {
            self.hosts
                .send(host, &ToHostExt::ExpireLeases { for_child: false });
        } else {
            log::debug!("recalling process {pid}: a file that it maps is being written");
            self.recall(pid);
        }
    }

    /// Returns whether the parent of `child` still has leases.
    pub(crate) fn expire_leases_of_parent(&mut self, child: Pid) -> bool {
        let parent = Pid(procfs::stat(child.0).map_or(0, |it| it.ppid));
        let has_leases = self.leases.has(parent);
        if has_leases && let Some(host) = self.tree.get(parent).and_then(Process::host) {
            self.hosts
                .send(host, &ToHostExt::ExpireLeases { for_child: true });
        }
        has_leases
    }

    pub(crate) fn on_leases_expired(&mut self, host: HostId) {
        if let Some(pid) = self.hosts.get(host).map(|it| it.pid())
            && self.tree.is(pid, |it| it.host() == Some(host))
        {
            self.leases.release(pid);
        }
    }
}
