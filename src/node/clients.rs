//! Local processes at the control socket: wardens, hosts, movers and tools. What they may do depends on whose they are.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::Instant;

use mio::net::UnixStream;
use mio::{Interest, Token};

use super::questions::{self, Listing, Owned, Purpose};
use super::starts::starting;
use super::state::{Inquirer, LocalClient, Role, Server};
use crate::balance::Bound;
use crate::event::local::{LocalConn, Turn};
use crate::sys::{process, socket, unix};
use crate::wire::codec;
use crate::wire::control::{FromMosd, Outcome, ProcInfo, Target, ToMosd};
use crate::wire::refusal::Refusal;
use crate::wire::release::Release;

/// Most connections of one user other than root and mosd's own.
const MAX_PER_USER: usize = 2000;

impl LocalClient {
    /// Of which release its program is.
    pub fn release(&self) -> Release {
        self.conn.by
    }
}

impl Server {
    pub(super) fn accept_clients(&mut self) {
        loop {
            match self.accept_control() {
                Ok(stream) => {
                    if let Err(error) = self.add_client(stream) {
                        log::info!("a local connection was refused: {error}");
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    log::warn!("cannot accept a local connection: {error}");
                    return;
                }
            }
        }
    }

    fn add_client(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let peer = socket::peer(&stream)?;
        let same = self
            .clients
            .values()
            .filter(|other| other.peer.uid == peer.uid)
            .count();
        if !self.trusts(peer.uid) && same >= MAX_PER_USER {
            return Err(io::Error::other(format!(
                "user {} already has {same} connections",
                peer.uid
            )));
        }
        let token = self.new_token();
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut stream, Token(token), interest)?;
        self.clients.insert(
            token,
            LocalClient {
                conn: LocalConn::new(stream),
                peer,
                greeted: false,
                nested: Default::default(),
                role: Role::Tool,
            },
        );
        self.client_ready(token);
        Ok(())
    }

    /// Root, and the user whose cluster this is.
    pub(super) fn trusts(&self, uid: u32) -> bool {
        uid == 0 || uid == unix::euid()
    }

    pub(super) fn client_ready(&mut self, token: usize) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        let turn = client.conn.flush().and_then(|()| client.conn.read());
        match turn {
            Ok(turn) => {
                self.after_turn(token, turn);
                let served = self.serve_frames(token);
                if let Err(error) = &served {
                    log::debug!("client {token} dropped: {error}");
                }
                if turn == Turn::Closed || served.is_err() {
                    self.drop_client(token);
                }
            }
            Err(error) => {
                log::debug!("client {token}: {error}");
                self.drop_client(token);
            }
        }
    }

    fn serve_frames(&mut self, token: usize) -> io::Result<()> {
        while let Some(client) = self.clients.get_mut(&token) {
            let Some(frame) = client.conn.take()? else {
                break;
            };
            if !std::mem::replace(&mut client.greeted, true)
                && self.greeted(token, &frame.payload)?
            {
                continue;
            }
            let by = self.clients.get(&token).map(LocalClient::release);
            let message = codec::decode_from(by.unwrap_or(Release::This), &frame.payload)?;
            self.message(token, message);
        }
        Ok(())
    }

    /// Sends a message; a client that cannot be sent to is dropped.
    pub(super) fn send(&mut self, token: usize, message: &FromMosd, fd: Option<OwnedFd>) {
        let Some(client) = self.clients.get_mut(&token) else {
            return;
        };
        let translated = client.translated(message);
        if let Err(error) = client.conn.send(translated.as_ref().unwrap_or(message), fd) {
            log::info!("client {token} dropped: {error}");
            self.drop_client(token);
        }
    }

    pub(super) fn drop_client(&mut self, token: usize) {
        let Some(mut client) = self.clients.remove(&token) else {
            return;
        };
        let _ = self.poll.registry().deregister(&mut client.conn.stream);
        self.channels.owner_gone(token);
        self.forget_waits(token);
        self.lender_gone(token);
        self.balancing.begun.wardens.remove(&token);
        if let Role::Host { home } = client.role {
            self.balancing.guest_goes(token);
            self.guest_gone(home);
        }
        self.balancing.starts.client_gone(token);
        self.mailboxes.retain(|_, warden| *warden != token);
        self.doors.retain(|_, host| *host != token);
        self.outgoing
            .retain(|_, connection| connection.client != token);
        for order in self.questions.client_gone(token) {
            self.send(order.asker, &FromMosd::Result(order.unheard()), None);
        }
    }

    fn message(&mut self, token: usize, mut message: ToMosd) {
        let Some(client) = self.clients.get(&token) else {
            return;
        };
        client.understand(&mut message);
        let uid = client.peer.uid;
        match message {
            ToMosd::Warden { tree, .. } => self.register_warden(token, tree, uid),
            ToMosd::Host { home } => {
                self.policy.arriving.remove(&client.peer.pid);
                self.policy.hurry();
                self.balancing.guest_comes(token);
                self.welcome(token, Role::Host { home });
            }
            ToMosd::Mover => self.welcome(token, Role::Mover),
            ToMosd::Expect { token: name } => {
                match self.channels.expect(token, name.clone(), Instant::now()) {
                    Ok(Some(stream)) => self.give_channel(token, name, stream),
                    Ok(None) => {}
                    Err(why) => self.send(token, &FromMosd::Error(why), None),
                }
            }
            ToMosd::Speaks { .. } => {}
            ToMosd::Mine { id, procs } => self.mine(token, id, procs),
            ToMosd::Moved { id, outcome } => {
                self.balance_moved(id, &outcome);
                self.freeze_moved(id, &outcome);
                if let Some(asker) = self.questions.moved(id, token) {
                    self.send(asker, &FromMosd::Result(outcome), None);
                }
            }
            ToMosd::List { local, guests } => self.list(token, Purpose::List, local, guests),
            ToMosd::Move { pid, to, wait } => match self.check_target(to) {
                Ok(to) => self.list(token, Purpose::Move { pid, to, wait }, true, true),
                Err(why) => self.tell_refused(token, why),
            },
            ToMosd::Batch(query) => {
                let (config, gossip) = (&self.config, &self.neighbours);
                let answer = self.batch.answer(query, client.peer, config, gossip);
                self.send(token, &FromMosd::Batch(answer), None);
            }
            ToMosd::Shake => self.shake(token, uid),
            ToMosd::Status => self.status(token),
            ToMosd::Resolve { node } => {
                let found = self.config.resolve(node);
                let found = found.map(|address| FromMosd::Node(Some(self.node_info(address))));
                self.send(token, &found.unwrap_or_else(FromMosd::Error), None);
            }
            ToMosd::Weights { id, procs } => self.weights(token, id, procs),
            ToMosd::Best {
                memory,
                wait,
                starts,
                needs,
            } => {
                let bound = Bound {
                    needs: needs.unwrap_or(self.processors.own()),
                    begins: needs.is_none(),
                };
                self.best(token, (memory, bound), wait, starts, None);
            }
            ToMosd::Connect { id, node } => self.connect(token, id, node, uid),
            ToMosd::ConnectToSend { id, node, home } => {
                self.connect_to_send(token, id, (node, home), uid);
            }
            ToMosd::Admin(order) => self.admin(token, uid, order),
            ToMosd::Report => self.asks_report(Inquirer::Tool(token)),
            ToMosd::World => self.world(token),
            ToMosd::Relation { node } => self.relation(token, node),
            ToMosd::Common => self.common(token),
            ToMosd::Lasts => self.send(token, &FromMosd::Lasts(self.lasts()), None),
            ToMosd::FreezeFile { tried } => self.freeze_file(token, &tried),
            ToMosd::Foster { job } => self.foster(token, &job),
            ToMosd::Lends { fd } => self.lends(token, fd),
            ToMosd::HasBack { file } => self.has_back(token, file),
            ToMosd::Contents { file } => self.contents(token, file),
            ToMosd::Keep { file, fd } => self.keep(token, file, fd),
            ToMosd::Mailbox { pid } => drop(self.mailboxes.insert(pid, token)),
            ToMosd::Door { door } => drop(self.doors.insert(door, token)),
            ToMosd::Note(note) => self.pass_note(token, uid, note),
            ToMosd::Private => self.private_conf(token),
            ToMosd::Number { next } => self.number_next(token, next),
            ToMosd::Starts { id, pid, forecast } => self.begins(token, id, (pid, forecast)),
        }
    }

    fn tell_refused(&mut self, token: usize, why: impl std::fmt::Display) {
        let outcome = Outcome::Stayed(Refusal::lasting(why));
        self.send(token, &FromMosd::Result(outcome), None);
    }

    fn number_next(&mut self, token: usize, next: i32) {
        match process::number_next(next) {
            Ok(()) => self.send(token, &FromMosd::Result(Outcome::Done), None),
            Err(error) => self.tell_refused(token, error),
        }
    }

    /// All wardens and hosts.
    pub(super) fn owners(&self) -> Vec<usize> {
        let owner = |role: Role| matches!(role, Role::Warden { .. } | Role::Host { .. });
        let owners = self.clients.iter().filter(|(_, client)| owner(client.role));
        owners.map(|(token, _)| *token).collect()
    }

    pub(super) fn welcome(&mut self, token: usize, role: Role) {
        if let Some(client) = self.clients.get_mut(&token) {
            client.role = role;
            client.conn.trust();
        }
        let welcome = FromMosd::Welcome {
            address: self.config.address,
            port: self.config.ports.tcp,
            cpu: self.processors.own(),
        };
        self.send(token, &welcome, None);
        if let Role::Warden { .. } = role {
            for early in self.questions.early() {
                self.list(early.asker, early.purpose, true, true);
            }
        }
    }

    fn mine(&mut self, token: usize, id: u64, mut procs: Vec<ProcInfo>) {
        let Some(client) = self.clients.get(&token) else {
            return;
        };
        for info in &mut procs {
            self.localize(info);
        }
        // A user's warden cannot speak for other users.
        if !self.trusts(client.peer.uid) {
            procs.iter_mut().for_each(|info| info.uid = client.peer.uid);
        }
        self.mark_former(token, &mut procs);
        self.questions.mine(id, token, procs);
    }

    fn list(&mut self, asker: usize, purpose: Purpose, local: bool, guests: bool) {
        self.collect(asker, purpose, (local, guests), Instant::now());
    }

    /// Asks wardens (`local`) and hosts (`guests`) for their processes.
    pub(super) fn collect(
        &mut self,
        asker: usize,
        purpose: Purpose,
        (local, guests): (bool, bool),
        now: Instant,
    ) {
        let wanted = |role: Role| match role {
            Role::Warden { .. } => local,
            Role::Host { .. } => guests,
            Role::Tool | Role::Mover => false,
        };
        let owners: Vec<usize> = self
            .clients
            .iter()
            .filter(|(_, client)| wanted(client.role))
            .map(|(token, _)| *token)
            .collect();
        let known = self.starting(&purpose, local);
        let id = self.questions.list(asker, purpose, &owners, now);
        self.questions.known(id, known);
        for owner in owners {
            self.send(owner, &FromMosd::ListYours { id }, None);
        }
    }

    /// Answers the listings that are whole, or have taken long enough.
    pub(super) fn finish_listings(&mut self, now: Instant) {
        for early in self.questions.overdue(now) {
            if let Purpose::Move { pid, .. } = early.purpose {
                self.unknown(early.asker, pid, true);
            }
        }
        for listing in self.questions.finished(now) {
            match listing.purpose {
                Purpose::List => {
                    let silent = listing.silent();
                    let mut procs: Vec<ProcInfo> =
                        listing.procs.into_iter().map(|owned| owned.info).collect();
                    procs.sort_by_key(|info| info.pid);
                    self.mark_cut_off(&mut procs);
                    // What a user's programs have used before is nobody else's business.
                    let uid = self.clients.get(&listing.asker).map(|it| it.peer.uid);
                    for info in &mut procs {
                        if uid != Some(0) && uid != Some(info.uid) {
                            info.expected = None;
                        }
                    }
                    self.send(listing.asker, &FromMosd::Procs { procs, silent }, None);
                }
                Purpose::Look => self.looked(&listing),
                Purpose::Move { pid, to, wait } => self.order_move(&listing, pid, to, wait),
            }
        }
    }

    fn order_move(&mut self, listing: &Listing, pid: i32, to: Target, wait: bool) {
        let asker = listing.asker;
        let Some(uid) = self.clients.get(&asker).map(|client| client.peer.uid) else {
            return;
        };
        let Some(Owned { owner, info }) = listing.procs.iter().find(|owned| owned.info.pid == pid)
        else {
            let purpose = Purpose::Move { pid, to, wait };
            match starting(pid, Instant::now()) {
                _ if self.questions.is_old(listing) => self.list(asker, purpose, true, true),
                Some(until) => self.questions.postpone(asker, purpose, until),
                None => self.unknown(asker, pid, listing.complete()),
            }
            return;
        };
        let guest = info.from.is_some();
        if !self.trusts(uid) && (uid != info.uid || guest) {
            let what = if guest {
                "only root can migrate guests"
            } else {
                "it belongs to another user"
            };
            self.send(
                asker,
                &FromMosd::Error(format!("process {pid}: {what}")),
                None,
            );
            return;
        }
        if guest
            && matches!(
                to,
                Target::Freeze { .. } | Target::Continue | Target::Save(_)
            )
        {
            let what = match to {
                Target::Save(_) => "checkpointed",
                _ => "frozen",
            };
            let what = format!("process {pid} is a guest: it can be {what} only on its home node");
            self.send(asker, &FromMosd::Error(what), None);
            return;
        }
        let freezes = matches!(to, Target::Freeze { .. });
        self.freezing.ordered |= freezes;
        // Without a directory of the administrator's it fails at once, unless the user has one: the order's end tells.
        let wait = wait || freezes && !self.config.freeze.has_place();
        let id = if wait {
            self.questions.order(asker, *owner, pid)
        } else {
            self.questions.unasked()
        };
        self.order(*owner, id, (pid, to), true);
        if !wait {
            self.send(asker, &FromMosd::Result(Outcome::Done), None);
        }
    }

    fn unknown(&mut self, asker: usize, pid: i32, all_answered: bool) {
        let what = questions::not_found(pid, all_answered);
        self.send(asker, &FromMosd::Error(what), None);
    }

    /// Refuses targets that are certain to fail.
    fn check_target(&self, to: Target) -> Result<Target, String> {
        match to {
            Target::Home
            | Target::Hosted
            | Target::Freeze { .. }
            | Target::Continue
            | Target::Save(_) => Ok(to),
            Target::Gather => Err("this request is valid only as part of a tree checkpoint".into()),
            Target::Best => Err("no placement policy is available: specify a node".into()),
            Target::Node(node) => {
                let address = self
                    .config
                    .canonical(node)
                    .ok_or_else(|| format!("{node}: not in map"))?;
                if let Some(why) = self.forbidden(address) {
                    return Err(format!("{address}: {why}"));
                }
                if !self.is_alive(address) {
                    let why = self.trouble(address, false);
                    return Err(
                        why.map_or_else(|| format!("{address}: no response"), |why| why.what)
                    );
                }
                Ok(Target::Node(address))
            }
        }
    }

    fn shake(&mut self, asker: usize, uid: u32) {
        let nodes: Vec<Ipv4Addr> = self
            .config
            .world()
            .filter(|node| *node != self.config.address && self.is_alive(*node))
            .filter(|node| self.forbidden(*node).is_none())
            .map(|node| self.name(node))
            .collect();
        if !self.policy.modes.may_leave().0 {
            self.send(asker, &FromMosd::Result(Outcome::Done), None);
            return;
        }
        let trusted = self.trusts(uid);
        let wardens: Vec<usize> = self
            .clients
            .iter()
            .filter(|(_, client)| {
                matches!(client.role, Role::Warden { .. }) && (trusted || client.peer.uid == uid)
            })
            .map(|(token, _)| *token)
            .collect();
        let order = FromMosd::Shake { nodes };
        for warden in wardens {
            self.send(warden, &order, None);
        }
        self.send(asker, &FromMosd::Result(Outcome::Done), None);
    }
}
