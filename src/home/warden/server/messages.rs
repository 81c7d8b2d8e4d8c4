//! Dispatches the messages of mosd and of hosts.

use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::cache::software;
use crate::home::mover::Job;
use crate::home::warden::Warden;
use crate::home::warden::lifecycle::Reporter;
use crate::home::warden::link::{HostId, nodes};
use crate::home::warden::listed::Facts;
use crate::home::warden::migration::admission;
use crate::home::warden::summary::Shortage;
use crate::home::warden::tree::{Process, Request, is_stopped, lineage, next_scan};
use crate::image::capture::copies;
use crate::migrate::fault;
use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, tracked};
use crate::wire::control::{FromMosd, Frozen, Place, ProcInfo, Target, ToMosd, Weighed};
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::ctl_ext::{FromHostExt, OUT_OF_MEMORY};
use crate::wire::extension::Incoming;
use crate::wire::hints;
use crate::wire::node::Opening;
use crate::wire::offer::ReturnTerms;
use crate::wire::shortcut::Note;

/// The host of an idle guest sends these too.
fn is_measurement(message: &Incoming<FromHost, FromHostExt>) -> bool {
    matches!(
        message,
        Incoming::Extension(
            FromHostExt::RunTimes { .. } | FromHostExt::Size(_) | FromHostExt::Blocked { .. }
        )
    )
}

impl Warden {
    pub(super) fn on_mosd_readable(&mut self) {
        while let Some((message, fd)) = self.mosd.receive() {
            self.on_mosd_message(message, fd);
        }
    }

    fn on_mosd_message(&mut self, message: FromMosd, fd: Option<OwnedFd>) {
        if !matches!(message, FromMosd::ListYours { .. } | FromMosd::Weigh { .. }) {
            self.mosd.set_active();
        }
        if let FromMosd::Weigh { id } = message {
            self.pressure.on_round(hints::bandwidth(id), Instant::now());
        }
        match message {
            FromMosd::ListYours { id } => {
                let procs = self.list(hints::split(id).1);
                self.mosd.send(&ToMosd::Mine { id, procs });
            }
            FromMosd::Move {
                id,
                pid,
                to,
                patient,
            } => {
                let pid = self.tree.resolve(Pid(pid));
                match to {
                    Target::Node(node) if node != self.home() => self.unpin(pid),
                    // A user who recalls one process does not want the next one to leave.
                    Target::Node(_) | Target::Home => self.pins.forget_nodes(|_| true),
                    _ => {}
                }
                if id & hints::RECALL == 0 && Request::new(to).goes_home(self.home()) {
                    self.returns.on_order(pid, Instant::now());
                }
                let mut request = Request::new(self.mailboxes.adjust_target(&self.tree, pid, to));
                (request.id, request.may_queue) = (Some(id), patient);
                self.submit(pid, request);
            }
            FromMosd::Shake { nodes } => {
                if !self.shaker.is_active() {
                    self.refresh();
                }
                self.shaker.start(&self.tree, nodes);
            }
            // Without a reply, mosd keeps the previous values.
            FromMosd::Weigh { id } if Instant::now() >= self.wakeups.load_report_at => {
                let begun = Instant::now();
                self.refresh_active();
                let is_local =
                    |it: &&Process| it.is_home() && !it.is_native() && !it.starts_remotely();
                let local = self.tree.iter().filter(is_local);
                let procs = local.map(|process| self.load(process)).collect();
                self.wakeups.load_report_at = next_scan(begun, Duration::ZERO);
                self.mosd.send(&ToMosd::Weights { id, procs });
                self.mosd.on_load_reported();
            }
            FromMosd::Arrived { opening } => {
                if let Some(fd) = fd {
                    self.on_connection(&opening, fd.into());
                }
            }
            FromMosd::Wanted { file } => {
                self.leases.on_wanted(file);
                self.recall_for_writers();
            }
            FromMosd::StartsAt { id, node } if node == hints::UNDECIDED => {
                self.pool_workers.on_delay(id, Instant::now())
            }
            FromMosd::StartsAt { id, node } => {
                if let Some(pid) = self.pool_workers.on_reply(id) {
                    self.place_worker(pid, node);
                } else if let Some(candidate) = self.placement.on_reply(id, node == self.home()) {
                    self.place(candidate, node);
                }
            }
            FromMosd::Note(note) => self.deliver_note(note),
            _ => {}
        }
    }

    /// Describes all processes, or `only` one.
    fn list(&mut self, only: Option<Pid>) -> Vec<ProcInfo> {
        let is_descendant = |pid: &Pid| {
            tracked::tgid(pid.0).is_ok_and(|tgid| tgid == pid.0)
                && tracked::alive(pid.0)
                && lineage(*pid).any(|it| self.tree.is_alive(it))
        };
        match only.filter(is_descendant) {
            Some(pid) => self.register(pid),
            None => self.refresh_active(),
        }
        let mut pids = only.map_or_else(|| self.tree.pids(), |pid| vec![pid]);
        pids.sort_unstable();
        self.listed.forget_exited(&self.tree);
        let mut listed = Vec::new();
        for pid in pids {
            self.tree.update(pid, Process::refresh_frozen);
            let clock = tracked::cpu_ns(pid);
            if self.polling.has_run(pid, clock) {
                self.on_activity(pid);
            }
            if let Some(process) = self.tree.get(pid).filter(|it| !it.is_native()) {
                let facts = self.listed.facts(process, clock);
                listed.push(self.status(process, facts));
            }
        }
        listed
    }

    /// The stop of an idle process may not have been noticed yet.
    fn on_activity(&mut self, pid: Pid) {
        if self.polling.activate(pid, Instant::now()) {
            self.sync_stop(pid);
        }
    }

    /// mosd has passed on a connection from another node.
    fn on_connection(&mut self, opening: &Opening, peer: TcpStream) {
        match *opening {
            Opening::Ctl { pid, .. } if !self.may_accept_host(Pid(pid)) => {}
            Opening::Ctl { pid, .. } => {
                let id = HostId(self.next_id());
                self.hosts.add(id, Pid(pid), peer);
            }
            Opening::Return { pid, ref offer, .. } | Opening::Evacuated { pid, ref offer, .. } => {
                let is_evicted = matches!(opening, Opening::Evacuated { .. });
                self.on_return_offer(Pid(pid), ReturnTerms::of(offer), is_evicted, peer);
            }
            Opening::Follow { pid: pid @ ..0, .. } => {
                self.on_software_request(Pid(software::opening_pid(pid)), &peer)
            }
            Opening::Follow { pid, .. } => self.on_post_copy(Pid(pid), peer),
            Opening::Letters { pid, stream, from } => {
                if self.mailboxes.add_lookup(Pid(pid), stream, from, peer) {
                    self.forward_lookups(Pid(pid));
                }
            }
            Opening::Bridge(invitation) => {
                if let Some(note) = self.streams.accept(&self.tree, &invitation, peer) {
                    self.deliver_note(note);
                }
            }
            Opening::Migrate(_)
            | Opening::Ask
            | Opening::Batch
            | Opening::Diagnose
            | Opening::Monitor
            | Opening::Queue(_)
            | Opening::Configure { .. } => {}
        }
    }

    /// A node requests the remaining pages of `pid`. If its host has not reported yet, it retries.
    fn on_post_copy(&mut self, pid: Pid, peer: TcpStream) {
        match (self.tree.get(pid).and_then(Process::node), peer.peer_addr()) {
            (Some(node), Ok(SocketAddr::V4(from))) if nodes::is_same(*from.ip(), node) => {
                let job = Job::Follow { pid: pid.0 };
                if let Err(error) = self.spawn_mover(pid, &job, Some(peer.into())) {
                    log::warn!("process {pid}: cannot start post-copy: {error}");
                }
            }
            _ => log::info!("process {pid} is not on the node that requested its memory"),
        }
    }

    fn on_software_request(&mut self, pid: Pid, peer: &TcpStream) {
        if let Some(node) = self.tree.get(pid).and_then(Process::node)
            && matches!(peer.peer_addr(), Ok(SocketAddr::V4(from)) if nodes::is_same(*from.ip(), node))
            && let Err(error) = self.software.pass(peer)
        {
            log::warn!("process {pid}: cannot reach mos-software: {error}");
        }
    }

    pub(super) fn on_host_readable(&mut self, host: HostId) {
        let (messages, open) = self.hosts.receive(host);
        let is_active = messages.is_empty() || !messages.iter().all(is_measurement);
        for message in messages {
            match message {
                Incoming::Base(message) => self.on_host_message(host, message),
                Incoming::Extension(FromHostExt::Traffic(counters)) => {
                    if let Some(pid) = self.hosts.get(host).map(|it| it.pid()) {
                        self.summarize(|it| it.traffic.on_final_report(pid, counters));
                    }
                }
                Incoming::Extension(FromHostExt::Reads(reads)) => {
                    if let Some(pid) = self.hosts.get(host).map(|it| it.pid()) {
                        self.summarize(|it| it.traffic.on_reads(pid, reads));
                    }
                }
                Incoming::Extension(FromHostExt::Blocked { is_sleeping }) => {
                    if let Some(pid) = self.hosts.get(host).map(|it| it.pid()) {
                        self.summarize(|it| it.meters.on_blocked(pid, is_sleeping));
                    }
                }
                Incoming::Extension(FromHostExt::Lost(cause)) => {
                    if cause == OUT_OF_MEMORY {
                        self.summarize(|it| it.memory.on_kill(Shortage::Server));
                    }
                    self.on_guest_lost(host, &cause);
                }
                Incoming::Extension(FromHostExt::Size(size)) => {
                    self.summarize(|it| it.on_size(host, size))
                }
                Incoming::Extension(FromHostExt::PeakMemory(kb)) => {
                    if let Some(host) = self.hosts.get(host) {
                        self.cpu_times.record_peaks(host.pid(), kb, 0);
                    }
                }
                Incoming::Extension(FromHostExt::CpuLimit { limit, counted_s }) => {
                    if let Some(host) = self.hosts.get(host) {
                        self.enforce_node_cpu_limit(host.pid(), limit, counted_s);
                    }
                }
                Incoming::Extension(FromHostExt::LeasesExpired) => self.on_leases_expired(host),
                Incoming::Extension(FromHostExt::CheckCopies(guard)) => {
                    self.check_copies(host, guard);
                }
                Incoming::Extension(FromHostExt::RunTimes { guest, host: own }) => {
                    self.on_probe_reply(host, guest, own);
                }
                Incoming::Extension(FromHostExt::Hold) => {
                    if let Some(host) = self.hosts.get(host) {
                        self.hold_at_home(host.pid());
                    }
                }
            }
        }
        if !open || !self.hosts.flush(host) {
            self.on_host_closed(host);
        } else if let Some(pid) = self.hosts.get(host).map(|it| it.pid()) {
            self.probes.forget(pid);
            if is_active {
                self.on_activity(pid);
            }
        }
    }

    fn on_host_message(&mut self, host: HostId, message: FromHost) {
        let (pid, home) = (Pid(message.pid()), self.home());
        match message {
            FromHost::Running {
                node,
                nmigs,
                halted,
                ..
            } => self.on_arrival(host, pid, node, nmigs, halted),
            // It has not returned home, and its deputy may have to be interrupted.
            FromHost::Left { cpu_ns, .. } if self.losses.is_reported_by(host, pid) => {
                self.record_cpu_time(pid, cpu_ns, Reporter::Host(host));
            }
            FromHost::Left {
                cpu_ns, threads, ..
            } => {
                self.record_cpu_time(pid, cpu_ns, Reporter::Host(host));
                self.on_host_left(host, pid, threads);
            }
            FromHost::Interrupt { .. } => {
                let (id, waiter) = (self.next_id(), self.hosts.contains(host).then_some(host));
                // A stopped process would appear to run for a moment. Its host asks again.
                let allowed = self.tree.may_contain(pid)
                    && !is_stopped(pid)
                    && fault::point(fault::INTERRUPT_POINT).is_ok();
                if !allowed || !self.movers.interrupt(id, waiter, pid, pid) {
                    self.name_process_limit(pid);
                    self.send_host(host, &ToHost::Interrupted { pid: pid.0 });
                }
            }
            FromHost::Moved { id, outcome, .. } => self.on_host_outcome(host, pid, id, outcome),
            FromHost::Migrated {
                from, to, outcome, ..
            } => self.record_migration(pid, from, to, outcome),
            FromHost::Cpu { ns, .. } => {
                self.record_cpu_time(pid, ns, Reporter::Host(host));
                self.enforce_own_cpu_limit(pid);
            }
            FromHost::Stays { why, .. } => {
                self.tree
                    .update(pid, |it| it.set_remote_obstacle(host, why));
            }
            FromHost::View { pid, tid, fd } => {
                // A host of an older release would never release the lease. It forwards instead.
                let lent = procfs::descriptor(pid, fd).is_ok_and(|it| copies::is_runtime_data(&it));
                self.send_host(host, &ToHost::View { pid, tid, lent });
            }
            FromHost::Suspended { .. } => self.on_guest_suspended(host, pid),
            FromHost::MustLeave { .. } => self.recall_stopped(host, pid),
            FromHost::SawMore { .. } => {
                self.tree.update(pid, Process::on_cpu_mask_exceeded);
            }
            FromHost::Returns { why, .. } => {
                self.learn_cpu_needs(pid, &why);
                if let Some(process) = self.tree.get_mut(pid) {
                    self.pins.on_forced_return(process, home);
                    self.checkpoints.on_forced_return(process);
                    process.count_return(why);
                }
            }
            FromHost::Seen { why, bytes, .. } => self.on_unprotected(pid, &why, bytes),
            FromHost::Note(note) => self.route_note(note),
            FromHost::Shows { at, page, .. } => self.readers.on_page(&self.tree, pid, at, &page),
            FromHost::Knows { stream, door, .. } => self
                .mailboxes
                .on_lookup_reply(&self.tree, pid, stream, door),
            FromHost::Mail {
                fd, turn, signal, ..
            } => self.mailboxes.on_message(pid, Fd(fd), turn, signal),
        }
    }

    pub(super) fn route_note(&mut self, note: Note) {
        let message = self.streams.route(note, &self.tree, &mut self.mosd);
        self.send_hosts(message);
    }

    fn deliver_note(&mut self, note: Note) {
        let message = self.streams.deliver(note, &self.tree, &mut self.mosd);
        self.send_hosts(message);
    }

    /// Describes a process at home for the balancer.
    fn load(&self, process: &Process) -> Weighed {
        let (pid, settings) = (process.pid(), process.settings());
        Weighed {
            pid: pid.0,
            home: None,
            movable: !settings.locked
                && !process.has_request()
                && !self.readers.are_recent(pid)
                && !self.is_held(pid)
                && self.placement.may_balance(pid),
            needmem: settings.needmem,
            decay: settings.decay,
            cleared: settings.cleared,
            count_calls: !settings.cpujob,
            calls: 0,
            bytes: 0,
            frozen: process.frozen(),
            freezable: settings.freezable && !process.has_request(),
            needs: self.placement.cpu_needs(&self.tree, pid, false),
            whole: self.placement.is_whole_script(pid),
        }
    }

    /// A new worker was examined as it began to wait, and hundreds may wait at once.
    fn obstacle_to_list(&self, pid: Pid) -> Option<String> {
        let is_waiting = self.pool_workers.is_waiting(pid) && self.movers.progress(pid).is_none();
        (!is_waiting).then(|| admission::obstacle(&self.tree, &self.movers, pid))?
    }

    /// Describes a process for mosps.
    fn status(&self, process: &Process, facts: Facts) -> ProcInfo {
        let (pid, settings) = (process.pid(), process.settings());
        ProcInfo {
            pid: pid.0,
            uid: facts.uid,
            place: match (process.node(), process.request()) {
                (None, Some(request)) if request.start.is_some() => Place::Starting,
                (None, Some(_)) => Place::Leaving,
                (Some(node), _) if node != self.home() => Place::Away(node),
                _ => Place::Home,
            },
            from: None,
            origpid: None,
            frozen: match process.frozen() {
                Frozen::No if !settings.freezable => Frozen::NotApplicable,
                frozen => frozen,
            },
            nmigs: settings.nmigs,
            stays: process
                .node()
                .and(self.outages.describe(pid).or(self.probes.describe(pid)))
                .or_else(|| self.recoveries.describe(pid))
                .or_else(|| self.checkpoints.thaws.describe(pid))
                .or_else(|| self.returns.describe(pid, Instant::now()))
                .or_else(|| self.obstacle_to_list(pid)),
            locked: settings.locked,
            cpu_away_ns: self.cpu_times.remote_ns(pid),
            returns: process.returns().cloned(),
            expected: self.placement.sampler().and_then(|it| it.prediction(pid)),
            unsaved: self.checkpoints.failure(pid).or_else(|| {
                let is_exposed = facts.is_unprotected && !self.is_replaceable(pid);
                is_exposed.then(|| self.survivors.describe_exposed(process))?
            }),
        }
    }
}
