//! Connections for messages as lanes ([`crate::guest::lanes`]).

use std::ops::Range;
use std::sync::Arc;

use super::office::{Link, Office, State};
use crate::guest::lanes::board::{Board, free_log};
use crate::guest::lanes::{Closed, Leads, NewLane};
use crate::mail::Address;
use crate::mail::room::Amount;
use crate::mail::words::{LEN_AT, Word};
use crate::sys::lane::{Frames, HEAD_LEN, Terms};
use crate::sys::poll::Source;

impl State {
    /// Opens the lane to a mailbox, if there is room for messages. Other lanes may fill these parts of the log.
    pub fn open_lane_to(
        &mut self,
        (to, impatient): (Address, bool),
        board: &Arc<Board>,
        mut taken: Vec<Range<u64>>,
    ) -> Option<NewLane> {
        taken.extend(self.lines.iter().flat_map(|line| line.outgoing.logged()));
        let line = self.lines.iter_mut().find(|line| line.outgoing.to == to)?;
        let (next, room) = line.outgoing.next_with_room()?;
        let log = free_log(taken, room.bytes);
        let Link::Open(connection) = &mut line.link else {
            return None;
        };
        let socket = connection.become_lane(false)?;
        line.logged = Some((Arc::clone(board), self.me.sender.address));
        let terms = Terms {
            impatient,
            sends: Frames::up_to(room.messages, log.end - log.start),
            log: log.start,
            ..self.terms(next)
        };
        Some((Leads::To(to), terms, socket))
    }

    /// Opens the lane to its own mailbox, if one sender has that to itself. What has come before is read first, and no more comes until then.
    pub fn open_lane_from(&mut self) -> Option<NewLane> {
        let (id, promised) = self.reception.only_sender()?;
        let is_empty = self.reception.is_empty();
        let (_, connection) = self.senders.iter_mut().find(|(one, _)| *one == id)?;
        let is_next = is_empty && !connection.has_input();
        let socket = connection.become_lane(true)?;
        self.reception.rely_on_sender();
        // The sender is to have new room before it has used up this.
        let receives = Frames::up_to(promised.messages.div_ceil(2), promised.bytes / 2);
        let terms = Terms {
            receives: if is_next { receives } else { Frames::default() },
            ..self.terms(0)
        };
        Some((Leads::From(id), terms, socket))
    }

    /// By which nothing may be done; the next message has this number.
    fn terms(&self, number: u64) -> Terms {
        let (location, mut model) = (self.me.node, Vec::new());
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

    /// The connection, if it is to be heard at once.
    fn close_lane(&mut self, leads: Leads, closed: &Closed) -> Option<Source> {
        let tally = &closed.tally;
        match leads {
            Leads::To(to) => {
                let line = self.lines.iter_mut().find(|line| line.outgoing.to == to)?;
                let (messages, bytes) = (tally.sent.count.into(), tally.sent.text());
                let logged = closed.logged.clone();
                line.outgoing.has_logged(Amount { messages, bytes }, logged);
                let Link::Open(connection) = &mut line.link else {
                    return None;
                };
                connection.end_lane(closed);
                Some(connection.source)
            }
            Leads::From(id) => {
                if let Some((len, location)) = tally.last {
                    let (messages, bytes) = (tally.frames, tally.text);
                    let last = (len as usize, (location as u32).into());
                    self.reception
                        .was_read(id, Amount { messages, bytes }, last);
                }
                let (_, connection) = self.senders.iter_mut().find(|(one, _)| *one == id)?;
                connection.end_lane(closed);
                Some(connection.source).filter(|_| !closed.unread.is_empty())
            }
            Leads::Shortcut(_) => None,
        }
    }
}

impl Office {
    /// Goes on from where the guest has got.
    pub fn close_lane(&self, leads: Leads, closed: &Closed) {
        let mut state = self.state();
        self.attend(&mut state);
        let source = state.close_lane(leads, closed);
        self.hear_now(&mut state, source.as_slice());
    }
}
