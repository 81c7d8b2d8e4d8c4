//! Assigns streams and datagrams to links, and passes on those that arrive.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use super::Server;
use super::clients::is_owner;
use super::threads::SharedLink;
use crate::config::links::Route;
use crate::link::carrier::Transport;
use crate::link::control::{Event, Failure};
use crate::link::frame::{Frame, MAX_PAYLOAD, StreamId};
use crate::link::mux::Arrival;
use crate::link::poller::{Key, unless_blocked};
use crate::sys::loopback;

/// A link that has been idle for this long may be about to expire at the other end.
const STALE_AFTER: Duration = Duration::from_secs(45);
/// Less than mosd's timeout, so that it can report the reason.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);
const ACCEPT_BATCH: usize = 1024;

impl Server {
    /// The link for new streams. During an outage, they wait with the existing ones.
    pub(super) fn usable_link(&self, node: Ipv4Addr) -> Option<Key> {
        let is_fresh = |link: &&SharedLink| {
            let link = link.state();
            link.is_up() && link.idle_time() < STALE_AFTER
        };
        let waiting = || self.links_to(node).find(|it| it.state().has_streams());
        let link = self.links_to(node).find(is_fresh).or_else(waiting)?;
        Some(link.key)
    }

    /// Relays the connections that wait for `node`, and calls it if necessary.
    pub(super) fn attend(&mut self, node: Ipv4Addr) {
        let link = self.usable_link(node).and_then(|key| self.links.get(&key));
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        match (peer.waiting_since, link) {
            (Some(_), Some(link)) => {
                for _ in 0..ACCEPT_BATCH {
                    let socket = match unless_blocked(peer.proxy.listener.accept()) {
                        Ok(Some((socket, _))) => socket,
                        Ok(None) => {
                            peer.waiting_since = None;
                            break;
                        }
                        Err(_) => break,
                    };
                    let is_allowed = !self.settings.is_single_user
                        || loopback::peer_uid(&socket).is_some_and(is_owner);
                    if is_allowed && socket.set_nonblocking(true).is_ok() {
                        link.update(|it, registry| it.open(socket, None, registry));
                    }
                }
            }
            (Some(since), None) if since.elapsed() > WAIT_TIMEOUT => {
                let failure = match self.settings.conf.routes.get(&node) {
                    None | Some(Route::Tcp(_)) => Failure::Silent,
                    Some(_) => peer.failure.take().unwrap_or(Failure::Other(
                        "its link is down; run \"mos up\" on node 1 to restore it".into(),
                    )),
                };
                peer.refuse_waiting(failure);
            }
            _ => {}
        }
        self.call_if_needed(node);
    }

    /// Returns a connection through the link to `node` to the link process of `onward`.
    pub(super) fn open_stream(
        &mut self,
        node: Ipv4Addr,
        onward: Ipv4Addr,
    ) -> io::Result<TcpStream> {
        let link = self.usable_link(node).and_then(|key| self.links.get(&key));
        let (Some(link), Some(peer)) =
            (link.filter(|it| it.state().is_up()), self.peers.get(&node))
        else {
            return Err(io::Error::other(format!("the link to {node} is down")));
        };
        let (ours, theirs) = peer.proxy.pair()?;
        link.update(|it, registry| it.open(ours, Some(onward), registry));
        Ok(theirs)
    }

    pub(super) fn send_datagram(&mut self, node: Ipv4Addr, onward: Option<Ipv4Addr>, bytes: &[u8]) {
        if bytes.len() <= MAX_PAYLOAD
            && let Some(link) = self.usable_link(node).and_then(|key| self.links.get(&key))
        {
            link.update(|it, _| it.send(Frame::Datagram { onward, bytes }));
        }
    }

    pub(super) fn on_arrival(&mut self, key: Key, arrival: Arrival) {
        let Some(link) = self.links.get(&key) else {
            return;
        };
        let node = link.node;
        match arrival {
            Arrival::Stream(id, onward) => self.on_stream(key, id, node, onward),
            Arrival::Datagram(bytes, Some(onward)) => self.send_datagram(onward, None, &bytes),
            Arrival::Datagram(bytes, None) => self.clients.tell_mosd(Event::Datagram(bytes), None),
            Arrival::Refusal => {
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.set_failure(Failure::NoDaemon);
                }
            }
            Arrival::CarrierLost(error) => {
                if link.state().has_streams() {
                    self.clients
                        .notice(format!("link to {node} interrupted: {error}"));
                }
                self.call_if_needed(node);
            }
            Arrival::Violation(violation) => {
                self.clients
                    .notice(format!("link to {node} closed: {violation}"));
                self.links.remove(&key);
            }
        }
    }

    fn on_stream(&mut self, key: Key, id: StreamId, node: Ipv4Addr, onward: Option<Ipv4Addr>) {
        let socket = match onward {
            Some(onward) => self.forward(node, onward).map_err(|_| Frame::Reset(id)),
            None if !self.clients.has_mosd() => Err(Frame::Refuse(id)),
            None => self.connect_to_mosd(node).map_err(|_| Frame::Reset(id)),
        };
        if let Some(link) = self.links.get(&key) {
            link.update(|it, registry| it.answer(id, socket, registry));
        }
    }

    /// A forwarded stream is always a carrier: mosd would attribute it to the forwarding node.
    fn forward(&mut self, from: Ipv4Addr, onward: Ipv4Addr) -> io::Result<TcpStream> {
        if !self.is_own(onward) {
            // A node that does not know this name as its own would forward the stream again.
            if self.links_to(onward).all(|it| it.remote.address != onward) {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            return self.open_stream(onward, onward);
        }
        let (ours, theirs) = self.peer(from)?.proxy.pair()?;
        self.answer(Transport::tcp(theirs)?, None)?;
        Ok(ours)
    }

    fn connect_to_mosd(&mut self, from: Ipv4Addr) -> io::Result<TcpStream> {
        let (ours, theirs) = self.peer(from)?.proxy.pair()?;
        self.clients
            .tell_mosd(Event::Stream(from), Some(theirs.into()));
        Ok(ours)
    }
}
