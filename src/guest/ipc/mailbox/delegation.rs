//! Mailbox connections for in-guest socket I/O.

use std::ops::Range;
use std::sync::Arc;

use crate::guest::fastpath::{ControlBlock, Delegation, Endpoint, SocketState, free_log};
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::ipc::mailbox::transport::{Link, Transport, TransportState};
use crate::mail::Address;
use crate::mail::room::Amount;
use crate::mail::words::{LEN_AT, Word};
use crate::sys::lane::{Frames, HEAD_LEN, Terms};
use crate::sys::poll::Source;
use crate::wire::mail::Plug;

impl TransportState {
    /// Requires credit. `taken` are the parts of the send log that other sockets use.
    pub fn delegate_outgoing(
        &mut self,
        (to, nonblocking): (Address, bool),
        block: &Arc<ControlBlock>,
        mut taken: Vec<Range<u64>>,
    ) -> Option<Delegation> {
        taken.extend(
            self.destinations
                .iter()
                .flat_map(|destination| destination.outgoing.logged()),
        );
        let destination = self
            .destinations
            .iter_mut()
            .find(|destination| destination.outgoing.to == to)?;
        let (next, credit) = destination.outgoing.next_with_room()?;
        let log = free_log(taken, credit.bytes);
        let Link::Open(connection) = &mut destination.link else {
            return None;
        };
        let socket = connection.delegate(false)?;
        destination.logged = Some((Arc::clone(block), self.origin.sender.address));
        let terms = Terms {
            impatient: nonblocking,
            sends: Frames::up_to(credit.messages, log.end - log.start),
            log: log.start,
            ..self.terms(next)
        };
        Some((Endpoint::To(to), terms, socket))
    }

    /// Requires a single active sender. Queued messages must be read first.
    pub fn delegate_incoming(&mut self) -> Option<Delegation> {
        let (id, granted) = self.reception.only_sender()?;
        let is_empty = self.reception.is_empty();
        let (_, connection) = self.senders.iter_mut().find(|(one, _)| *one == id)?;
        let is_next = is_empty && !connection.has_input();
        let socket = connection.delegate(true)?;
        self.reception.rely_on_sender();
        // The sender should get new credit before it runs out.
        let receives = Frames::up_to(granted.messages.div_ceil(2), granted.bytes / 2);
        let terms = Terms {
            receives: if is_next { receives } else { Frames::default() },
            ..self.terms(0)
        };
        Some((Endpoint::From(id), terms, socket))
    }

    /// Terms that allow nothing, with the next sequence number.
    fn terms(&self, number: u64) -> Terms {
        let (location, mut model) = (self.origin.node, Vec::new());
        let len = 0;
        Word::Text {
            number,
            location,
            len,
        }
        .encode(&mut model);
        Terms {
            model: model.try_into().unwrap_or([0; HEAD_LEN]),
            len_at: LEN_AT,
            ..Terms::default()
        }
    }

    /// Returns the connection if it must be read at once.
    fn reclaim(&mut self, endpoint: Endpoint, returned: &SocketState) -> Option<Source> {
        let tally = &returned.tally;
        match endpoint {
            Endpoint::To(to) => {
                let destination = self
                    .destinations
                    .iter_mut()
                    .find(|destination| destination.outgoing.to == to)?;
                let (messages, bytes) = (tally.sent.count.into(), tally.sent.text());
                let logged = returned.logged.clone();
                destination
                    .outgoing
                    .has_logged(Amount { messages, bytes }, logged);
                let Link::Open(connection) = &mut destination.link else {
                    return None;
                };
                connection.reclaim(returned);
                Some(connection.source)
            }
            Endpoint::From(id) => {
                if let Some((len, location)) = tally.last {
                    let (messages, bytes) = (tally.frames, tally.text);
                    let last = (len as usize, (location as u32).into());
                    self.reception
                        .was_read(id, Amount { messages, bytes }, last);
                }
                let (_, connection) = self.senders.iter_mut().find(|(one, _)| *one == id)?;
                connection.reclaim(returned);
                (!returned.unread.is_empty()).then_some(connection.source)
            }
            Endpoint::Stream(_) => None,
        }
    }
}

impl Transport {
    pub fn reclaim(&self, endpoint: Endpoint, returned: &SocketState) {
        let mut state = self.state();
        self.take_over(&mut state);
        let source = state.reclaim(endpoint, returned);
        self.receive_locked(&mut state, source.as_slice());
    }
}

impl Mailboxes {
    pub fn delegate(
        &self,
        inode: u64,
        block: &Arc<ControlBlock>,
        used: Vec<Range<u64>>,
    ) -> Option<Delegation> {
        let (file, mut state) = (self.files.get(&inode)?, self.transport.as_ref()?.state());
        match file.role {
            _ if state.is_frozen => None,
            Plug::To(to) => state.delegate_outgoing((to, file.nonblocking), block, used),
            Plug::Mailbox(_) if file.nonblocking || self.filter != 0 => None,
            Plug::Mailbox(_) => state.delegate_incoming(),
        }
    }

    pub fn reclaim(&self, endpoint: Endpoint, state: &SocketState) {
        if let Some(transport) = &self.transport {
            transport.reclaim(endpoint, state);
        }
    }

    /// Keeps the connections with the event loop.
    pub fn keep_polling(&self) {
        if let Some(transport) = &self.transport {
            transport.take_over(&mut transport.state());
        }
    }
}
