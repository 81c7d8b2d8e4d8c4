//! The connections by which a guest's messages go and come. A thread of the host's own serves them, so that they arrive whatever the guest, its
//! deputy or its host are at. While the guest reads and sends one after the other, its own loop *attends* to them, and no second thread is woken.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::connection::{Attended, Connection};
use super::seek::{Seeker, Sought, seek};
use crate::guest::inbox::Inbox;
use crate::guest::lanes::board::Board;
use crate::guest::mutex::lock;
use crate::mail::carried::{self, Carried};
use crate::mail::outgoing::{Outbox, Room};
use crate::mail::reception::Reception;
use crate::mail::words::Word;
use crate::mail::{Address, Message, Sender};
use crate::sys::abi::{EFAULT, EMFILE, ENOMEM, ENOSPC};
use crate::sys::{poll, unix};
use crate::wire::channel::Token;
use crate::wire::mail::Doorway;

/// For how long messages are sent whose process has been killed.
const LINGERS: Duration = Duration::from_secs(10);

/// For how long after a call for messages the guest's loop attends to the connections.
const ATTENDS: Duration = Duration::from_millis(5);

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    Yes,
    /// It cannot be sent yet.
    Later,
    No(i32),
}

pub struct Office {
    state: Mutex<State>,
    /// Wakes the thread.
    bell: Inbox,
    /// Wakes the loop of the guest.
    pub news: Inbox,
}

/// What the thread and the guest's loop both work on.
pub struct State {
    pub me: Seeker,
    pub reception: Reception,
    pub lines: Vec<Line>,
    /// Connections of senders, by their numbers.
    pub senders: Vec<(u64, Connection)>,
    pub last: u64,
    /// By which senders come.
    pub door: Option<Token>,
    /// The guest's loop waits for something.
    pub is_awaited: bool,
    /// A message has come since that was last asked.
    pub has_news: bool,
    /// The process is on its way elsewhere: nothing is taken or said.
    pub is_frozen: bool,
    pub is_over: bool,
    /// Until when the thread leaves the connections to the guest's loop.
    pub attended_until: Option<Instant>,
}

/// To one receiver.
pub struct Line {
    pub outgoing: Outbox,
    pub link: Link,
    /// Why what was sent has not arrived.
    pub error: Option<i32>,
    /// How often a connection has ended by which the receiver was not heard.
    pub tries: u32,
    /// Where the messages are that the guest has sent by itself, and who that is.
    pub logged: Option<(Arc<Board>, Address)>,
}

pub enum Link {
    None,
    Sought,
    Open(Connection),
}

impl Office {
    /// Of a guest that has so much of messages. A thread is to serve it (`serve`).
    ///
    /// # Errors
    ///
    /// When descriptors have run out.
    pub fn new(
        (sender, node, port): (Sender, Ipv4Addr, u16),
        carried: Carried,
    ) -> io::Result<Office> {
        let lines = carried.lines.into_iter().map(Line::of).collect();
        let state = State {
            me: Seeker { sender, node, port },
            reception: Reception::new(carried.mailbox, carried.known),
            lines,
            senders: Vec::new(),
            last: 0,
            door: carried.door,
            is_awaited: true,
            has_news: false,
            is_frozen: false,
            is_over: false,
            attended_until: None,
        };
        Ok(Office {
            state: Mutex::new(state),
            bell: Inbox::new()?,
            news: Inbox::new()?,
        })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Where the thread is woken.
    pub(super) fn bell(&self) -> &Inbox {
        &self.bell
    }

    /// There may be more to send than a socket took at once.
    pub fn wake(&self) {
        self.bell.ring();
    }

    /// The guest makes a call for messages, and is likely to make more.
    pub fn attend(&self, state: &mut State) {
        if state
            .attended_until
            .replace(Instant::now() + ATTENDS)
            .is_none()
        {
            self.wake();
        }
    }

    /// Asks receivers to say what they have: one that is busy does not do so for each message.
    pub fn ask_what_has_come(&self, state: &mut State) {
        for line in state.lines.iter_mut().filter(|_| !state.is_frozen) {
            if let Link::Open(connection) = &mut line.link {
                line.outgoing.ask(connection.output());
                if connection.flush().is_err() || connection.is_behind() {
                    self.wake();
                }
            }
        }
    }

    /// Sends a message of `len` bytes, which `text` gives if there is room.
    pub fn send(
        self: &Arc<Self>,
        to: Address,
        (len, impatient): (u64, bool),
        text: impl FnOnce() -> Result<Vec<u8>, i32>,
    ) -> Sent {
        let mut state = self.state();
        if state.is_frozen {
            return state.later();
        }
        self.attend(&mut state);
        let me = state.me;
        let line = state.line(to);
        if let Some(errno) = line.error.take() {
            return Sent::No(errno);
        }
        let Link::Open(connection) = &mut line.link else {
            if matches!(line.link, Link::None) {
                line.link = Link::Sought;
                if let Err(error) = self.seek(line.sought(), me) {
                    log::warn!("mailbox lookup failed: {error}");
                    line.link = Link::None;
                    return Sent::No(ENOMEM);
                }
            }
            return state.later();
        };
        let room = line.outgoing.room(len, impatient, connection.output());
        let sent = match room {
            Room::There => match text() {
                Ok(text) => {
                    let message = Message {
                        from: me.sender.address,
                        location: me.node,
                        text,
                    };
                    line.outgoing.send(message, connection.output());
                    Sent::Yes
                }
                Err(errno) => Sent::No(errno),
            },
            Room::Awaited => Sent::Later,
            Room::None => Sent::No(ENOSPC),
        };
        // The thread finds what is wrong.
        let flushed = connection.flush();
        if flushed.is_err() || connection.is_behind() {
            self.wake();
        }
        state.is_awaited |= sent == Sent::Later;
        sent
    }

    /// Looks for the mailbox of a process.
    pub(super) fn seek(self: &Arc<Self>, sought: Sought, me: Seeker) -> io::Result<()> {
        let office = Arc::clone(self);
        let thread = std::thread::Builder::new().name("seeks".to_owned());
        let search = move || {
            let found = seek(me, sought, || !office.state().is_over);
            office.state().found(sought.to, found);
            office.wake();
        };
        thread.spawn(search).map(drop)
    }

    /// Whether all that was sent has arrived; if not, the guest's loop is woken when it may have.
    pub fn is_settled(&self) -> bool {
        let mut state = self.state();
        let settled = state.is_settled();
        if !settled {
            state.is_awaited = true;
            self.ask_what_has_come(&mut state);
        }
        settled
    }

    /// Waits until all that was sent has arrived. False: it has not in this time.
    pub fn settle(&self, patience: Duration) -> bool {
        let until = Instant::now() + patience;
        if self.state().attended_until.take().is_some() {
            self.wake();
        }
        while !self.is_settled() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || poll::wait(&[self.news.source().to_read()], Some(left)).is_err() {
                return false;
            }
            self.news.hush();
        }
        // What else it has said is for the guest's loop.
        self.news.ring();
        true
    }

    /// Nothing is taken or said from now on, until [`Office::thaw`].
    pub fn freeze(&self) -> Carried {
        let mut state = self.state();
        state.is_frozen = true;
        state.lines.iter_mut().for_each(Line::fetch_logged);
        Carried {
            lines: state
                .lines
                .iter()
                .map(|line| line.outgoing.line())
                .collect(),
            mailbox: state.reception.mailbox.clone(),
            door: state.door,
            known: state.reception.known(),
            ..Carried::default()
        }
    }

    pub fn thaw(&self) {
        let mut state = self.state();
        state.is_frozen = false;
        state.is_awaited = true;
        drop(state);
        self.wake();
        self.news.ring();
    }

    /// The process is no longer here, but at that node, if it lives. What it has sent before it was killed is sent all the same.
    pub fn close(&self, to: Option<Ipv4Addr>) {
        let is_frozen = self.state().is_frozen;
        if !is_frozen && !self.settle(LINGERS) {
            log::warn!("messages from an exited process were not delivered");
        }
        let mut state = self.state();
        state.is_over = true;
        if let Some(node) = to {
            for (_, connection) in &mut state.senders {
                Word::Moves(node).encode(connection.output());
                // Who does not hear it asks home.
                let _ = connection.flush();
            }
        }
        drop(state);
        self.wake();
    }
}

impl State {
    pub fn later(&mut self) -> Sent {
        self.is_awaited = true;
        Sent::Later
    }

    pub fn is_settled(&self) -> bool {
        self.lines.iter().all(|line| line.outgoing.is_settled())
    }

    fn line(&mut self, to: Address) -> &mut Line {
        let at = self.lines.iter().position(|line| line.outgoing.to == to);
        let at = at.unwrap_or_else(|| {
            self.lines.push(Line {
                outgoing: Outbox::new(to, unix::random_u64()),
                link: Link::None,
                error: None,
                tries: 0,
                logged: None,
            });
            self.lines.len() - 1
        });
        &mut self.lines[at]
    }

    /// What has become of a search.
    fn found(&mut self, to: Address, found: Result<(OwnedFd, Doorway), i32>) {
        let Some(line) = self.lines.iter_mut().find(|line| line.outgoing.to == to) else {
            return;
        };
        let opened = found.and_then(|(fd, place)| {
            let connection = Connection::new(fd).map_err(|_| EMFILE)?;
            Ok((connection, place))
        });
        match opened {
            Ok((mut connection, place)) => {
                line.outgoing.place = Some(place);
                line.outgoing.connected(connection.output());
                line.link = Link::Open(connection);
            }
            Err(errno) => {
                line.outgoing.is_refused();
                (line.link, line.error) = (Link::None, Some(errno));
            }
        }
    }

    /// Nothing is sent to this one any more.
    pub fn end_line(&mut self, to: Address) {
        if let Some(at) = self.lines.iter().position(|line| line.outgoing.to == to) {
            let mut line = self.lines.swap_remove(at);
            if let Link::Open(connection) = &mut line.link {
                Word::Ends.encode(connection.output());
                // The receiver forgets it sooner or later by itself.
                let _ = connection.flush();
            }
        }
    }

    /// There is no mailbox any more.
    pub fn close_mailbox(&mut self) {
        self.reception = Reception::default();
        self.senders.clear();
        self.door = None;
    }

    /// Says what the reception has to say. Not while the guest may take messages off a lane: who learns that his has come may have one sent behind it.
    pub fn answer_senders(&mut self) {
        if self.senders.iter().any(|(_, one)| one.is_lane()) {
            return;
        }
        for (id, connection) in &mut self.senders {
            // What is wrong is found when it is read.
            if connection
                .send(&mut self.reception.take_words(*id))
                .is_err()
            {
                connection.give_up();
            }
        }
    }

    /// Those that are no lanes now.
    pub fn connections(&self) -> impl Iterator<Item = &Connection> {
        let lines = self.lines.iter().filter_map(|line| match &line.link {
            Link::Open(connection) => Some(connection),
            _ => None,
        });
        let all = self.senders.iter().map(|(_, one)| one).chain(lines);
        all.filter(|one| !one.is_lane())
    }

    /// Those that the guest's loop is to watch.
    pub fn attended(&self) -> Vec<Attended> {
        match self.attended_until.is_some() && !self.is_frozen {
            true => self.connections().map(Connection::attended).collect(),
            false => Vec::new(),
        }
    }

    pub fn is_behind(&self) -> bool {
        self.connections().any(Connection::is_behind)
    }
}

impl Line {
    fn of(line: carried::Line) -> Line {
        Line {
            outgoing: Outbox::of(line),
            link: Link::None,
            error: None,
            tries: 0,
            logged: None,
        }
    }

    pub fn sought(&self) -> Sought {
        Sought {
            to: self.outgoing.to,
            stream: self.outgoing.stream,
            place: self.outgoing.place,
            tries: self.tries,
        }
    }

    /// What has not arrived is to be sent again, or to go elsewhere.
    fn fetch_logged(&mut self) {
        let Some((board, from)) = &self.logged else {
            return;
        };
        let read = |range| board.read(range).ok();
        if self.outgoing.fetch_logged(*from, read).is_err() {
            // The program has written over them.
            (self.link, self.error) = (Link::None, Some(EFAULT));
        }
    }

    /// Its connection has ended.
    pub fn disconnected(&mut self) {
        self.fetch_logged();
        self.tries = if self.outgoing.is_met() {
            0
        } else {
            self.tries + 1
        };
        self.outgoing.disconnected();
        self.link = Link::None;
    }
}
