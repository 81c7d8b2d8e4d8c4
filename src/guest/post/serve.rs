//! The thread that serves a guest's connections for messages.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::connection::Connection;
use super::office::{Line, Link, Office, State};
use crate::config::Paths;
use crate::mail::reception::Reception;
use crate::mail::words::Word;
use crate::sys::poll::{self, Interest, Source};
use crate::sys::socket::AbstractListener;
use crate::wire::channel::Token;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::mail::Doorway;

/// How soon doors are tried again that could not be opened.
const AGAIN: Duration = Duration::from_millis(5);

/// For how long room is kept for senders that are not connected, while others wait for it.
const LONG: Duration = Duration::from_secs(2);

pub struct Served {
    office: Arc<Office>,
    /// By which senders of other nodes come, and those of this one; with the door that was opened there.
    client: Option<(Client, Token)>,
    listener: Option<(AbstractListener, Token)>,
}

/// The bell, mosd and the listener come first in what is waited for.
const OWN: usize = 3;

/// Descriptors that are waited for, the connections behind the first [`OWN`], and for how long at most.
type Sources = (Vec<(RawFd, Interest)>, Vec<Source>, Option<Duration>);

impl Served {
    /// Begins to serve an office.
    ///
    /// # Errors
    ///
    /// When threads have run out.
    pub fn begin(office: Arc<Office>) -> io::Result<()> {
        // There may be messages that were on their way when it came.
        office.wake();
        let served = Served {
            office,
            client: None,
            listener: None,
        };
        let thread = std::thread::Builder::new().name("messages".to_owned());
        thread.spawn(move || served.run()).map(drop)
    }

    fn run(mut self) {
        self.open_doors();
        while let Some((fds, connections, patience)) = self.sources() {
            let begun = Instant::now();
            let ready = match poll::wait(&fds, patience) {
                Ok(ready) => ready,
                Err(error) => return log::error!("messages lost: {error}"),
            };
            if begun.elapsed() >= LONG && self.office.state().reception.is_wanted() {
                self.office.state().reception.forget_absent();
            }
            let (own, others) = ready.split_at(OWN);
            let with_events = connections.into_iter().zip(others).filter(|(_, is)| **is);
            let ready: Vec<Source> = with_events.map(|(source, _)| source).collect();
            self.serve([own[0], own[1], own[2]], &ready);
        }
    }

    /// What is waited for; `None` at the end.
    fn sources(&mut self) -> Option<Sources> {
        let mosd = self.client.as_ref().map(|(client, _)| client.as_raw_fd());
        let listener = self.listener.as_ref().map(|(one, _)| one.as_raw_fd());
        let mut fds = vec![self.office.bell().source().to_read()];
        fds.extend([mosd, listener].map(|fd| (fd.unwrap_or(-1), Interest::Read)));
        let state = self.office.state();
        if state.is_over {
            return None;
        }
        let now = Instant::now();
        let attended = state
            .attended_until
            .map(|until| until.saturating_duration_since(now));
        let mut connections = Vec::new();
        for connection in state.connections().filter(|_| !state.is_frozen) {
            let (fd, _) = connection.source.to_read();
            let reads = attended.is_none().then_some(Interest::Read);
            let writes = connection.is_behind().then_some(Interest::Write);
            for interest in reads.into_iter().chain(writes) {
                fds.push((fd, interest));
                connections.push(connection.source);
            }
        }
        let lacks = state.door.is_some() && (mosd.is_none() || listener.is_none());
        let is_wanted = state.reception.is_wanted();
        let patience = [attended, lacks.then_some(AGAIN), is_wanted.then_some(LONG)];
        Some((fds, connections, patience.into_iter().flatten().min()))
    }

    fn serve(&mut self, [bell, mosd, listener]: [bool; OWN], ready: &[Source]) {
        let office = Arc::clone(&self.office);
        if bell {
            office.bell().hush();
        }
        let mut arrived = Vec::new();
        if mosd {
            self.hear_mosd(&mut arrived);
        }
        if listener && let Some((listener, _)) = &self.listener {
            arrived.extend(listener.accept(Duration::ZERO));
        }
        self.open_doors();
        let mut state = office.state();
        state
            .attended_until
            .take_if(|until| *until <= Instant::now());
        if state.is_frozen || state.is_over {
            return;
        }
        let has_changed = bell || !arrived.is_empty() || !ready.is_empty();
        arrived.into_iter().for_each(|fd| state.admit(fd));
        state.hear(ready, Confirms::All);
        let me = state.me;
        for line in &mut state.lines {
            if matches!(line.link, Link::None) && !line.outgoing.is_settled() {
                // Where there can be no thread now, there is one later.
                if office.seek(line.sought(), me).is_ok() {
                    line.link = Link::Sought;
                }
            }
        }
        // The loop has another connection to attend to, if one has come.
        if has_changed && (state.is_awaited || state.has_news || state.attended_until.is_some()) {
            state.is_awaited = false;
            drop(state);
            office.news.ring();
        }
    }

    /// Connections that mosd hands over.
    fn hear_mosd(&mut self, arrived: &mut Vec<OwnedFd>) {
        while let Some((client, _)) = &mut self.client {
            match client.try_recv() {
                Ok(Some((FromMosd::Enters, Some(fd)))) => arrived.push(fd),
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(_) => self.client = None,
            }
        }
    }

    /// Sees to it that senders can come. What cannot be opened now is tried again: the process's last host may still have it, or mosd is not there.
    fn open_doors(&mut self) {
        let (door, node) = {
            let state = self.office.state();
            (state.door, state.me.node)
        };
        self.client.take_if(|(_, opened)| Some(*opened) != door);
        self.listener.take_if(|(_, opened)| Some(*opened) != door);
        let Some(door) = door else {
            return;
        };
        if self.listener.is_none() {
            let opened = AbstractListener::bind(&Doorway { node, door }.name());
            self.listener = opened.ok().map(|listener| (listener, door));
        }
        if self.client.is_none() {
            let open = || {
                let mut client = Client::connect(&Paths::from_env())?;
                client.set_nonblocking(true)?;
                client.send(&ToMosd::Door { door })?;
                Ok::<_, io::Error>(client)
            };
            self.client = open().ok().map(|client| (client, door));
        }
    }
}

impl State {
    fn admit(&mut self, fd: OwnedFd) {
        match Connection::new(fd) {
            Ok(connection) => {
                self.last += 1;
                self.reception.connected(self.last);
                self.senders.push((self.last, connection));
            }
            Err(error) => log::debug!("a sender cannot connect: {error}"),
        }
    }

    /// Serves these connections; whether one has ended.
    fn hear(&mut self, ready: &[Source], confirms: Confirms) -> bool {
        let mut has_ended = false;
        let mut ends = |served: io::Result<()>| {
            let ended = served
                .inspect_err(|error| log::debug!("a connection for messages has ended: {error}"));
            has_ended |= ended.is_err();
            ended.is_err()
        };
        let (reception, has_news) = (&mut self.reception, &mut self.has_news);
        self.senders.retain_mut(|(id, connection)| {
            let is_ready = ready.contains(&connection.source) && !connection.is_lane();
            if is_ready && ends(hear_sender(reception, (*id, connection), has_news)) {
                reception.disconnected(*id);
                return false;
            }
            if confirms == Confirms::All || reception.is_pressing(*id) {
                reception.confirm(*id);
            }
            true
        });
        for line in &mut self.lines {
            if matches!(&line.link, Link::Open(one) if ready.contains(&one.source) && !one.is_lane())
                && ends(hear_receiver(line))
            {
                line.disconnected();
            }
        }
        self.answer_senders();
        has_ended
    }
}

/// Which senders are told what has come of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Confirms {
    All,
    /// Those that wait for it; the thread tells the others soon.
    Pressing,
}

impl Office {
    /// The guest's loop serves these connections, to which it attends.
    pub fn hear(&self, ready: &[Source]) {
        let mut state = self.state();
        if !ready.is_empty() && state.attended_until.is_some() && !state.is_frozen {
            self.hear_now(&mut state, ready);
        }
    }

    pub(super) fn hear_now(&self, state: &mut State, ready: &[Source]) {
        // The thread sends the rest, and looks for mailboxes.
        if state.hear(ready, Confirms::Pressing) || state.is_behind() {
            self.wake();
        }
    }
}

fn hear_sender(
    reception: &mut Reception,
    (id, connection): (u64, &mut Connection),
    has_news: &mut bool,
) -> io::Result<()> {
    connection.flush()?;
    // What a lane has left is heard also if nothing comes behind it.
    let filled = connection.fill(Word::with_length);
    while let Some((word, text)) = connection.next(Word::with_length)? {
        let heard = reception.hear(id, word, text.to_vec());
        *has_news |= heard.map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    }
    filled
}

fn hear_receiver(line: &mut Line) -> io::Result<()> {
    let Link::Open(connection) = &mut line.link else {
        return Ok(());
    };
    connection.flush()?;
    connection.fill(Word::with_length)?;
    while let Some((word, _)) = connection.next(Word::with_length)? {
        if let Err(errno) = line.outgoing.hear(word, connection.output()) {
            line.error = Some(errno);
            return Err(io::Error::from_raw_os_error(errno));
        }
    }
    connection.flush()
}
