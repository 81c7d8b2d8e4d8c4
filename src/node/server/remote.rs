//! Dispatches connections from and to other nodes.

use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::time::Instant;

use mio::Token;
use mio::net::TcpStream;

use super::Server;
use crate::link::control::Event;
use crate::node::batch;
use crate::node::clients::ClientId;
use crate::node::cluster::check_queue_join;
use crate::node::events::log_eviction;
use crate::node::net::{Dialed, Opener, Progress, Requester, blocking};
use crate::node::policy::ReportRequest;
use crate::node::routing::{self, launch};
use crate::sys::ids::Pid;
use crate::sys::process_limit;
use crate::wire::auth::{Caller, Service};
use crate::wire::frame;
use crate::wire::node::{Opening, Verdict};
use crate::wire::queue::Purpose;
use crate::wire::release::Release;

/// The most connections accepted before other events are handled.
const ACCEPT_BATCH: usize = 64;

impl Server {
    pub(super) fn accept_nodes(&mut self) {
        for _ in 0..ACCEPT_BATCH {
            let Some(token) = self.net.accept(self.poll.registry()) else {
                return;
            };
            self.incoming_ready(token);
        }
        self.next_accept = Instant::now();
    }

    pub(super) fn receive_from_links(&mut self) {
        let now = Instant::now();
        for _ in 0..ACCEPT_BATCH {
            match self.net.links().next_event() {
                None => return,
                Some((Event::Notice(text), _)) => log::info!("{text}"),
                Some((Event::Datagram(bytes), _)) => {
                    if let Some(note) = self.cluster.membership_mut().on_datagram(&bytes, None, now)
                    {
                        self.on_note(&note, now);
                    }
                }
                Some((Event::Stream(from), fd)) => {
                    let fd = fd.ok_or_else(|| io::Error::other("too many open files"));
                    match fd.and_then(|fd| self.net.accept_relayed(fd, from, self.poll.registry()))
                    {
                        Ok(token) => self.incoming_ready(token),
                        Err(error) => log::warn!("cannot accept a connection: {error}"),
                    }
                }
            }
        }
        self.next_accept = now;
    }

    pub(super) fn incoming_ready(&mut self, token: Token) {
        let (config, registry) = (self.cluster.config(), self.poll.registry());
        let accepts = |peer| self.cluster.accepts(peer);
        let Some((stream, from, progress)) =
            self.net.advance_incoming(token, config, accepts, registry)
        else {
            return;
        };
        let message = match progress {
            Progress::Waiting | Progress::Redirected => None,
            Progress::Carrier => {
                if let Err(error) = self
                    .net
                    .links()
                    .pass_carrier(self.cluster.map_address(from), stream)
                {
                    log::warn!("cannot accept a link from {from}: {error}");
                }
                None
            }
            Progress::Channel(token) => self.routes.on_channel(token, stream),
            Progress::Mailbox(token) => self.routes.on_mailbox_sender(&token, stream),
            Progress::Cache(opener) => {
                if let Err(error) = self.serve_cache(stream, from, opener) {
                    log::info!("cannot send cached files to {from}: {error}");
                }
                None
            }
            Progress::Opened { opening, opener } => {
                if let Some(from) = self.cluster.on_connection(from, &opening)
                    && let Err(error) = self.dispatch_opening(stream, from, opening, opener)
                {
                    log::warn!("cannot hand over the connection from {from}: {error}");
                }
                None
            }
        };
        self.send_all(message);
    }

    fn serve_cache(&mut self, stream: TcpStream, from: Ipv4Addr, opener: Opener) -> io::Result<()> {
        let from = self
            .cluster
            .settings()
            .lookup(from)
            .ok_or(io::ErrorKind::PermissionDenied)?;
        let uid = self.cluster.config().local_uid(from, opener.uid);
        self.cache.serve_peer(uid, blocking(stream)?.into())
    }

    fn dispatch_opening(
        &mut self,
        stream: TcpStream,
        from: Ipv4Addr,
        opening: Opening,
        opener: Opener,
    ) -> io::Result<()> {
        let uid = self.cluster.config().local_uid(from, opener.uid);
        let opener = Opener { uid, ..opener };
        match opening {
            Opening::Configure { map, view } => {
                let settings = self.cluster.settings();
                let stored = settings.install_map(from, uid, (&map, view.as_deref()));
                send_verdict(stream, stored.and_then(|()| self.reload()).err())?;
            }
            Opening::Migrate(ref offer) => {
                let (pid, home) = (offer.home_pid, offer.home);
                if let Err(why) = self.with_policy(|it, cx| it.admit(cx, offer, from, opener)) {
                    log::info!("user {uid}: process {pid} of {home} was refused: {why}");
                    return send_verdict(stream, Some(why));
                }
                let connection = blocking(stream)?;
                let host = match launch::host(connection.try_clone()?, &opening, uid) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        let why = format!("on that node, {}", process_limit::exhausted());
                        return send_verdict(TcpStream::from_std(connection.into()), Some(why));
                    }
                    started => started?,
                };
                self.policy.on_host_started(host, home);
                self.events.on_host_started(&self.cluster, host, offer);
                self.cluster
                    .journal(&format!("process {pid} of {home} arrives from {from}"));
            }
            Opening::Batch => {
                let refusal = self.with_policy(|policy, cx| policy.refusal(cx, from));
                let relay = batch::admit(self.cluster.config(), stream.into(), from, uid, refusal)?;
                if let Some(relay) = relay {
                    self.events
                        .on_relay_started(&self.cluster, relay, uid, from);
                }
            }
            Opening::Ask => {
                self.policy
                    .request_report(ReportRequest::Node(stream, from, opener.release));
            }
            Opening::Diagnose => {
                let paths = &self.cluster.config().paths;
                self.diagnoses.answer(paths, blocking(stream)?.into())?;
            }
            Opening::Monitor => {
                if self.monitor.on_request(&self.cluster, from, stream) {
                    self.request(|requests, cx| requests.list_for_monitors(cx.clients));
                }
            }
            Opening::Letters { pid, .. } => {
                let routes = &self.routes;
                self.send_all(routes.on_mailbox_lookup(stream, Pid(pid), opening, uid)?);
            }
            Opening::Queue(Purpose::Probe) => {
                send_verdict(stream, self.with_policy(|it, cx| it.refusal(cx, from)))?;
            }
            Opening::Queue(Purpose::Join { home }) => {
                check_queue_join(&self.cluster, from, uid, home)?;
                self.queue.join(home, stream);
            }
            Opening::Bridge(_) => {
                // Only the wardens know which of them has the bridged socket.
                let fd = blocking(stream)?;
                for warden in routing::wardens_of(&self.clients, uid) {
                    self.send(routing::pass(warden, opening.clone(), fd.try_clone()?));
                }
            }
            Opening::Ctl { tree, .. }
            | Opening::Return { tree, .. }
            | Opening::Evacuated { tree, .. }
            | Opening::Follow { tree, .. } => {
                if let Opening::Return { pid, .. } | Opening::Evacuated { pid, .. } = opening {
                    self.cluster
                        .journal(&format!("process {pid} returns home from {from}"));
                }
                let Some(warden) = routing::warden_for(&self.clients, tree, opener) else {
                    log::info!(
                        "connection from {from} for tree {tree:x}, which has no warden here"
                    );
                    return Ok(());
                };
                self.send(routing::pass(warden, opening.clone(), blocking(stream)?));
                if let Opening::Evacuated { pid, .. } = opening {
                    log_eviction(&self.cluster, uid, Pid(pid), from);
                    let freeze =
                        self.with_sched(|it, cx| it.on_evicted(cx, warden, Pid(pid), from));
                    self.send_all(freeze);
                }
            }
        }
        Ok(())
    }

    pub(super) fn connect(&mut self, requester: Requester, node: Ipv4Addr, user: (u32, Release)) {
        let Some(node) = self.cluster.settings().lookup(node) else {
            return self.deliver(Dialed::denied(requester, node, "not in map"));
        };
        let mut caller = Caller::new(user.0, user.1);
        caller.upgrading = self.cluster.membership().is_upgrading();
        self.dial(requester, node, caller);
    }

    pub(super) fn connect_to_host(&mut self, client: ClientId, uid: u32, node: Ipv4Addr) {
        let mut caller = Caller::new(uid, Release::This);
        caller.service = Service::Host;
        self.dial(
            Requester::Local(client, 0),
            self.cluster.map_address(node),
            caller,
        );
    }

    fn dial(&mut self, requester: Requester, node: Ipv4Addr, caller: Caller) {
        if !self.cluster.config().serves(caller.uid) {
            let why = "this node serves only the user who started its mosd";
            return self.deliver(Dialed::denied(requester, node, why));
        }
        let registry = self.poll.registry();
        if let Some(failed) = self.net.connect(requester, node, caller, registry) {
            self.deliver(failed);
        }
    }

    pub(super) fn outgoing_ready(&mut self, token: Token) {
        let (security, registry) = (&self.cluster.config().security, self.poll.registry());
        let Some(dialed) = self.net.advance_outgoing(token, security, registry) else {
            return;
        };
        let reachability = self.cluster.reachability_mut();
        reachability.record(dialed.node, dialed.result.as_ref().err(), Instant::now());
        match dialed.result {
            Ok(stream) if dialed.requester == Requester::Probe => {
                reachability.query(dialed.node, token, stream)
            }
            _ => self.deliver(dialed),
        }
    }

    pub(super) fn expire_connections(&mut self, now: Instant) {
        while let Some(dialed) = self.net.expire(now) {
            let reachability = self.cluster.reachability_mut();
            reachability.record(dialed.node, dialed.result.as_ref().err(), now);
            self.deliver(dialed);
        }
    }

    pub(super) fn deliver(&mut self, dialed: Dialed) {
        self.send_all(dialed.into_reply(self.cluster.config()));
    }
}

fn send_verdict(mut stream: TcpStream, refusal: Option<String>) -> io::Result<()> {
    let verdict = refusal.map_or(Verdict::Accept, Verdict::Refuse);
    stream.write_all(&frame::to_frame(&verdict))
}
