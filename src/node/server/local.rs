//! Dispatches the requests of local clients.

use std::io;
use std::net::Ipv4Addr;

use serde::Serialize;

use super::{LEASES, Server};
use crate::event::local::Turn;
use crate::node::clients::{ClientId, Message, OUTSIDE_ERROR, Role, is_trusted};
use crate::node::cluster::Context;
use crate::node::events::log_migration;
use crate::node::net::{Dialed, Requester};
use crate::node::policy::ReportRequest;
use crate::node::requests;
use crate::node::routing::{self, launch};
use crate::node::sched::create_freeze_file;
use crate::sys::ids::{Fd, Pid};
use crate::sys::process;
use crate::sys::socket::Peer;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::events::{Change, Event};
use crate::wire::extension::Incoming;
use crate::wire::refuge::Request;

impl Server {
    pub(super) fn accept_clients(&mut self) {
        while let Some(client) = self.clients.accept(self.poll.registry()) {
            self.client_ready(client);
        }
    }

    pub(super) fn client_ready(&mut self, client: ClientId) {
        let Some(turn) = self.clients.transfer(client) else {
            return;
        };
        match turn.and_then(|turn| self.serve_client(client).map(|()| turn)) {
            Ok(Turn::Closed) => {}
            Ok(_) => return,
            Err(error) => log::debug!("client {client} dropped: {error}"),
        }
        self.disconnect(client);
    }

    fn serve_client(&mut self, client: ClientId) -> io::Result<()> {
        while let Some((peer, request)) = self.clients.receive(client)? {
            match request {
                Incoming::Base(request) => {
                    let reply = self.dispatch(client, peer, request);
                    self.send_all(reply);
                }
                Incoming::Extension(Event::IncompatibleNodes) => {
                    self.send(Message::new(
                        client,
                        self.sched.incompatible_nodes(&self.sched.cpu()),
                    ));
                }
                Incoming::Extension(Event::NodesLacking(needs)) => {
                    self.send(Message::new(client, self.sched.incompatible_nodes(&needs)));
                }
                Incoming::Extension(Event::CpuModels) => {
                    self.schedule(|sched, cx| sched.cpu_models(cx.cluster, client));
                }
                Incoming::Extension(Event::NextStartNeeds(needs)) => {
                    self.sched.expect_needs(client, needs)
                }
                Incoming::Extension(Event::Disperse) => self.disperse(client, peer.uid),
                Incoming::Extension(Event::Pack(targets)) if is_trusted(peer.uid) => {
                    self.sched.order_packing(targets)
                }
                Incoming::Extension(Event::Links) => {
                    self.send_verbatim(client, &self.sched.links().measured())
                }
                Incoming::Extension(Event::Refuge(request)) => self.refuge(client, request),
                Incoming::Extension(Event::RecoveredAtHome(pid)) => {
                    self.sched.on_recovered_at_home(&self.cluster, Pid(pid));
                }
                Incoming::Extension(event) => {
                    if let Event::Process {
                        pid,
                        change: Change::Lost(_) | Change::LostOn(..),
                        ..
                    } = event
                    {
                        self.queue.on_loss(peer.uid, pid);
                    }
                    self.events.on_event(&self.cluster, peer, event);
                }
            }
        }
        Ok(())
    }

    /// A client that has timed out does not use the answer, so nothing may stay claimed for it.
    fn refuge(&mut self, client: ClientId, request: Request) {
        if self.clients.has_hung_up(client) {
            return;
        }
        let pid = Pid(request.pid);
        let node = self.sched.refuge(&self.cluster, request);
        // It may close as soon as it has the answer, so this cannot be asked afterwards.
        let is_awaited = !self.clients.has_hung_up(client);
        self.send_verbatim(client, &node);
        if node.is_some() && !(is_awaited && self.clients.get(client).is_some()) {
            self.sched.withdraw_claim(pid);
        }
    }

    fn send_verbatim(&mut self, client: ClientId, body: &impl Serialize) {
        if let Err(client) = self.clients.send_verbatim(client, body, None) {
            self.disconnect(client);
        }
    }

    /// Passes a request to its subsystem, and returns the immediate reply, if any.
#[rustfmt::skip]
    fn dispatch(&mut self, client: ClientId, peer: Peer, request: ToMosd) -> Option<Message> {
        let (cluster, clients, config) = (&self.cluster, &self.clients, self.cluster.config());
        let reply = |body| Some(Message::new(client, body));
        match request {
            ToMosd::Speaks { .. } => {}
            ToMosd::Warden { tree, .. } => self.register_warden(client, peer.uid, tree),
            ToMosd::Host { home } => self.register_host(client, Pid(peer.pid), home),
            ToMosd::Mover => self.welcome(client, Role::Mover),
            ToMosd::Foster { job } => self.start_warden(client, peer, &job),
            ToMosd::Number { next } => return Some(set_next_pid(client, Pid(next))),
            ToMosd::Admin(request) => self.admin(client, peer.uid, request),
            ToMosd::Status => return reply(cluster.status()),
            ToMosd::World => return reply(cluster.ranges()),
            ToMosd::Relation { node } => return reply(cluster.relation(node)),
            ToMosd::Resolve { node } => {
                let info = config.resolve(node).map(|it| Some(cluster.node_info(it)));
                return reply(info.map_or_else(FromMosd::Error, FromMosd::Node));
            }
            ToMosd::Private => return reply(FromMosd::Private(config.private.to_string())),
            ToMosd::Report => return self.policy.request_report(ReportRequest::Tool(client)),
            ToMosd::Lasts => return reply(FromMosd::Lasts(!self.policy.is_draining(cluster))),
            ToMosd::Connect { id, node } => self.connect_client(client, id, node),
            ToMosd::ConnectToSend { id, node, home } => self.depart(client, peer, id, node, home),
            ToMosd::ConnectToHost { node } => self.connect_to_host(client, peer.uid, node),
            ToMosd::Expect { token } => return self.routes.expect_channel(client, token),
            ToMosd::Mailbox { pid } => self.routes.set_mailbox_warden(Pid(pid), client),
            ToMosd::Door { door } => self.routes.set_mailbox_host(door, client),
            ToMosd::Note(it) => self.send_all(routing::broadcast(clients, client, peer.uid, it)),
            ToMosd::List { .. } | ToMosd::Move { .. } if peer.is_outside() => {
                return Some(Message::error(client, OUTSIDE_ERROR));
            }
            ToMosd::List { local, guests } => self.list(client, local, guests),
            ToMosd::Mine { id, procs } => {
                let procs = if peer.is_outside() { Vec::new() } else { procs };
                self.requests.on_processes(Context { cluster, clients }, client, id, procs);
            }
            ToMosd::Move { pid, to, wait } => self.request(|requests, cx| {
                requests.migrate(cx, client, (Pid(pid), to), wait)
            }),
            ToMosd::Moved { id, outcome } => {
                self.sched.on_result(id, &outcome);
                return self.requests.on_result(client, id, outcome);
            }
            ToMosd::Migrated(migration) => {
                log_migration(cluster, peer.uid, &migration);
                self.sched.on_migrated(cluster, &migration);
                self.monitor.record(peer.uid, migration);
            }
            ToMosd::Shake => {
                self.send_all(requests::shake(cluster, clients, peer.uid));
                return Some(Message::done(client));
            }
            ToMosd::Weights { id, procs } => {
                self.schedule(|sched, cx| sched.on_samples(cx, client, id, procs));
            }
            ToMosd::Best { memory, wait, starts, needs } => {
                self.schedule(|it, cx| it.best_node(cx, client, (memory, needs), wait, starts));
            }
            ToMosd::Starts { id, pid, forecast } => {
                self.schedule(|sched, cx| sched.place_exec(cx, client, id, Pid(pid), forecast));
            }
            ToMosd::Common => self.schedule(|sched, cx| sched.common_cpu(cx.cluster, client)),
            ToMosd::FreezeFile { tried } => return Some(create_freeze_file(config, client, tried)),
            ToMosd::Batch(query) => {
                let answer = self.batch.answer(query, peer, config, cluster.membership(), self.sched.links());
                return reply(FromMosd::Batch(answer));
            }
            ToMosd::Lends { fd } => {
                self.leases.add(client, peer, Fd(fd), (self.poll.registry(), LEASES));
                return reply(FromMosd::Guarded);
            }
            ToMosd::HasBack { file } => self.leases.remove(client, file),
            ToMosd::Contents { file } => {
                let replies = self.cache.lookup(clients, client, file);
                self.send_all(replies);
            }
            ToMosd::Keep { file, fd } => self.cache.store(peer, file, Fd(fd)),
        }
        None
    }

    fn register_warden(&mut self, client: ClientId, uid: u32, tree: u64) {
        match self.clients.check_warden(client, uid, tree) {
            Err(why) => return self.send(Message::error(client, why)),
            Ok(Some(stale)) => self.disconnect(stale),
            Ok(None) => {}
        }
        self.welcome(client, Role::Warden { tree });
        self.request(|requests, cx| requests.on_warden(cx.clients));
        self.policy.on_warden(&self.cluster);
    }

    fn register_host(&mut self, client: ClientId, pid: Pid, home: Ipv4Addr) {
        self.policy.on_host_registered(pid);
        self.events.on_host_registered(pid, home);
        self.sched.on_host(client);
        let is_genuine = self
            .clients
            .get(client)
            .is_some_and(|it| it.has_host_credentials());
        if is_genuine && home != self.cluster.address() {
            self.shutdown.on_host(&self.cluster.config().paths, pid);
        }
        self.welcome(client, Role::Host { home });
    }

    fn welcome(&mut self, client: ClientId, role: Role) {
        self.clients.set_role(client, role);
        let welcome = FromMosd::Welcome {
            address: self.cluster.address(),
            port: self.cluster.config().ports.tcp,
            cpu: self.sched.cpu(),
        };
        self.send(Message::new(client, welcome));
    }

    fn start_warden(&mut self, client: ClientId, peer: Peer, job: &str) {
        self.send(match launch::warden(peer, job, self.lends_device) {
            Ok(fd) => Message::new(client, FromMosd::Fostered).with_fd(fd),
            Err(error) => Message::error(client, error),
        });
    }

    fn list(&mut self, client: ClientId, local: bool, guests: bool) {
        let unplaced = self.sched.unplaced(&self.clients);
        self.request(|requests, cx| requests.list(cx.clients, client, (local, guests), unplaced));
    }

    fn connect_client(&mut self, client: ClientId, id: u64, node: Ipv4Addr) {
        if let Some(it) = self.clients.get(client) {
            let user = (it.peer().uid, it.release());
            self.connect(Requester::Local(client, id), node, user);
        }
    }

    /// Connects to `node` in order to send it a process whose home is `home`.
    fn depart(&mut self, client: ClientId, peer: Peer, id: u64, node: Ipv4Addr, home: Ipv4Addr) {
        let node = self.cluster.config().canonical(node).unwrap_or(node);
        match self.cluster.depart(node, home, peer.uid) {
            Ok(()) => self.connect_client(client, id, node),
            Err(why) => self.deliver(Dialed::denied(Requester::Local(client, id), node, &why)),
        }
    }
}

fn set_next_pid(client: ClientId, pid: Pid) -> Message {
    match process::number_next(pid.0) {
        Ok(()) => Message::done(client),
        Err(error) => Message::refused(client, error),
    }
}
