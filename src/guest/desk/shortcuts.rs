//! The links of a guest's shortcuts (`mail::flow`). They are at the desk, as the other host must be answered whatever this one waits for.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::guest::lanes::board::{Board, free_log};
use crate::guest::lanes::{Closed, Leads, NewLane};
use crate::guest::post::connection::Connection;
use crate::mail::flow::Flow;
use crate::migrate::fault::{self, LINK_POINT};
use crate::sys::lane::{Carriage, Frames, Terms, Window};
use crate::sys::poll::Source;
use crate::syscall::epoll::EDGE;
use crate::syscall::streams::{POLLIN, POLLOUT, Polled};
use crate::wire::shortcut::{End, Ends, Key, LEN_AT, Note, Remark, Says};

/// A pipe takes a write of so many bytes at once, or not at all (`PIPE_BUF`).
pub const WHOLE: u64 = 4096;
/// After so long without a transfer a shortcut ends, or is given up before it has begun. Whatever it cannot do, home's kernel does then.
pub const IDLE: Duration = Duration::from_millis(250);
/// How long the writer does not hear of a short read.
const UNTOLD: Duration = Duration::from_millis(2);
/// How soon a socket is tried again that has not taken all.
const BEHIND: Duration = Duration::from_millis(1);
/// How often a remark is said by way of home until it is answered.
const AGAIN: Duration = Duration::from_millis(200);
/// For how long bytes are sent whose writer has been killed.
const LINGERS: Duration = Duration::from_secs(10);
/// A lane has so much of the log beside the room that there is when it is opened. More would not stay in a cache.
const AHEAD: u64 = 1 << 20;
/// More invitations are not kept.
const FEW: usize = 16;

#[derive(Default)]
pub struct Shortcuts {
    pub all: Vec<Shortcut>,
    pub invitations: Vec<(Instant, Note)>,
    /// What has been said of lanes, to be heard when they are closed.
    deferred: Vec<Note>,
    /// To be sent home.
    pub notes: Vec<Note>,
    /// Something has been heard since calls last looked.
    pub has_news: bool,
    /// When home was asked about these descriptors of its own, and what it has said.
    pub home_polled: Option<(Instant, Vec<Polled>)>,
    /// When it was asked which signals wait for this thread, and those.
    pub home_signals: Option<(Instant, i32, u64)>,
}

pub struct Shortcut {
    pub key: Key,
    /// The guest's number at home.
    pid: i32,
    pub ends: Ends,
    pub flow: Flow,
    link: Link,
    /// A hidden descriptor at home by which bytes are put there.
    pub handle: Option<i32>,
    /// When it began, or was last looked at; and how much it had carried then.
    pub looked: (Instant, u64),
    /// When something is to be said though nothing has come.
    says_at: Option<Instant>,
    /// Until when what comes is left to the guest, which has read by a lane and does something else for a moment.
    rests_until: Option<Instant>,
    /// How many bytes had come when its list last told of it; and whether that has to tell of room when there is some.
    listed: u64,
    lacks_room: bool,
    /// When home was last asked what else that list has, and whether it had nothing.
    pub list_asked: (Instant, bool),
}

enum Link {
    /// The other host was invited. Somebody may have come, who has not said yet for what.
    Awaited(Option<Connection>),
    Open(Connection),
    Broken,
}

impl Shortcut {
    /// Without a link, the other host is about to be invited.
    pub fn new(key: Key, pid: i32, ends: Ends, link: Option<Connection>) -> Shortcut {
        let mut flow = Flow::new(link.is_none(), ends.room);
        if link.is_some() {
            Remark::Greets(key).encode(&mut flow.out);
        }
        Shortcut {
            key,
            pid,
            ends,
            flow,
            link: link.map_or(Link::Awaited(None), Link::Open),
            handle: None,
            looked: (Instant::now(), 0),
            says_at: None,
            rests_until: None,
            listed: 0,
            lacks_room: true,
            list_asked: (Instant::now(), false),
        }
    }

    /// What `poll` says of it, of all that may be asked.
    pub fn readiness(&mut self) -> u16 {
        let readable = if self.flow.readable(1).is_empty() {
            0
        } else {
            POLLIN
        };
        let writable = if self.flow.free() < WHOLE { 0 } else { POLLOUT };
        self.possible() & (readable | writable)
    }

    pub fn possible(&self) -> u16 {
        match self.ends.own {
            End::PipeToRead => POLLIN,
            End::PipeToWrite => POLLOUT,
            End::Socket => POLLIN | POLLOUT,
        }
    }

    /// As [`Flow::write`].
    pub fn write<E>(
        &mut self,
        len: u64,
        fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.flow.write(len, fill)?;
        self.lacks_room |= self.flow.free() < WHOLE;
        Ok(())
    }

    /// The program's word for it in its list.
    pub fn data(&self) -> Option<u64> {
        self.ends.watch.as_ref().map(|watch| watch.data)
    }

    /// What its list says of it now; 0: nothing.
    pub fn tell_list(&mut self) -> u32 {
        let wanted = self.ends.watch.as_ref().map_or(0, |watch| watch.events);
        if !self.flow.is_open() {
            return 0;
        }
        let ready = self.readiness() & wanted as u16;
        let has_more = ready & POLLIN != 0 && self.flow.received() > self.listed;
        let has_room = ready & POLLOUT != 0 && self.lacks_room;
        if wanted & EDGE != 0 && !has_more && !has_room {
            return 0;
        }
        self.listed = self.flow.received();
        self.lacks_room &= !has_room;
        ready.into()
    }

    /// Its list waits for this from now on, and tells all that is so.
    pub fn is_watched_for(&mut self, events: u32) {
        (self.listed, self.lacks_room) = (0, true);
        self.ends
            .watch
            .iter_mut()
            .for_each(|watch| watch.events = events);
    }

    pub fn is_awaited(&self) -> bool {
        matches!(self.link, Link::Awaited(_))
    }

    /// Whether nothing is left but to end it.
    pub fn must_end(&self) -> bool {
        self.flow.is_ending() || matches!(self.link, Link::Broken)
    }

    pub fn note(&self, says: Says) -> Note {
        Note {
            from: self.pid,
            to: self.ends.other,
            key: self.key,
            says,
        }
    }

    fn source(&self) -> Option<Source> {
        match &self.link {
            _ if self.is_lane() || self.rests_until.is_some() => None,
            Link::Open(connection) | Link::Awaited(Some(connection)) => Some(connection.source),
            _ => None,
        }
    }

    /// Whether it is a socket of which no list is to tell more than that there is something to read.
    pub fn may_be_spun_on(&self) -> bool {
        let wanted = self.ends.watch.as_ref().map_or(0, |watch| watch.events);
        self.ends.own == End::Socket && wanted & (EDGE | u32::from(POLLOUT)) == 0
    }

    fn is_lane(&self) -> bool {
        matches!(&self.link, Link::Open(connection) if connection.is_lane())
    }

    /// Leaves its link to the guest: if its calls on it wait and no list watches it, or if it `spins`. Other lanes may fill these parts of the log.
    pub fn become_lane(&mut self, taken: Vec<Range<u64>>, spins: bool) -> Option<NewLane> {
        let is_plain = !self.ends.impatient && self.ends.watch.is_none();
        let fits = is_plain || spins && self.may_be_spun_on();
        let counts = self.flow.left_to_program(spins).filter(|_| fits)?;
        let (possible, has_come) = (self.possible(), !self.flow.readable(1).is_empty());
        let Link::Open(connection) = &mut self.link else {
            return None;
        };
        let head = |remark: Remark| {
            let mut head = Vec::new();
            remark.encode(&mut head);
            head.try_into().ok()
        };
        let window = Window {
            receipt: head(Remark::Read(counts.told))?,
            read: counts.read,
            every: counts.every,
            heard: counts.read_there,
            free: self.flow.free(),
            // What comes next may be the rest of a remark.
            awaits: if connection.has_input() {
                0
            } else {
                counts.awaits
            },
        };
        let reads = possible & POLLIN != 0 && !has_come && !connection.has_input();
        let writes = possible & POLLOUT != 0;
        let log = free_log(taken, if writes { window.free + AHEAD } else { 0 });
        let frames = |bytes| Frames::up_to(bytes, bytes);
        let terms = Terms {
            kind: if self.ends.own == End::Socket {
                Carriage::Socket
            } else {
                Carriage::Pipe
            },
            model: head(Remark::Text {
                len: 0,
                read: counts.read,
            })?,
            len_at: LEN_AT,
            impatient: self.ends.impatient,
            sends: frames(log.end - log.start),
            log: log.start,
            receives: frames(if reads { u64::MAX } else { 0 }),
            window: Some(window),
        };
        let socket = connection.become_lane(possible & POLLIN != 0)?;
        (self.says_at, self.rests_until) = (None, None);
        Some((Leads::Shortcut(self.key), terms, socket))
    }

    /// Says what its flow has to say.
    pub fn flush(&mut self) {
        let soon = |time| Some(Instant::now() + time);
        match &mut self.link {
            Link::Open(connection) => match connection.send(&mut self.flow.out) {
                Err(error) => self.breaks(&error),
                Ok(()) if connection.is_behind() => self.says_at = soon(BEHIND),
                Ok(()) if self.flow.has_untold() => self.says_at = self.says_at.or(soon(UNTOLD)),
                Ok(()) => self.says_at = None,
            },
            Link::Broken if self.flow.stopped().is_some() => {
                self.says_at = self.says_at.or(soon(Duration::ZERO));
            }
            _ => self.says_at = None,
        }
    }

    fn breaks(&mut self, why: &io::Error) {
        if !self.flow.is_over() {
            log::debug!("the link of process {} is broken: {why}", self.pid);
        }
        (self.link, self.says_at) = (Link::Broken, None);
        self.flush();
    }

    /// Takes what has come by its link; whether there was anything.
    pub fn hear(&mut self) -> bool {
        let heard = self.take_remarks();
        match &heard {
            Err(_) if self.is_awaited() => self.link = Link::Awaited(None),
            Err(error) => self.breaks(error),
            Ok(_) if self.flow.is_over() => (self.link, self.says_at) = (Link::Broken, None),
            Ok(_) => self.flush(),
        }
        heard.unwrap_or(true)
    }

    fn take_remarks(&mut self) -> io::Result<bool> {
        let nonsense = || io::Error::from(io::ErrorKind::InvalidData);
        let mut has_heard = false;
        if let Link::Awaited(Some(connection)) = &mut self.link {
            connection.fill(Remark::decode)?;
            match connection.next(Remark::decode)? {
                Some((Remark::Greets(key), _)) if key == self.key => has_heard = true,
                Some(_) => return Err(nonsense()),
                None => return Ok(false),
            }
            if let Link::Awaited(Some(greeted)) = std::mem::replace(&mut self.link, Link::Broken) {
                self.link = Link::Open(greeted);
            }
        }
        let Link::Open(connection) = &mut self.link else {
            return Ok(false);
        };
        if self.flow.carried() > self.ends.room {
            fault::point(LINK_POINT)?;
        }
        if !has_heard {
            connection.fill(Remark::decode)?;
        }
        while let Some((remark, text)) = connection.next(Remark::decode)? {
            self.flow.hear(remark, text).map_err(|_| nonsense())?;
            has_heard = true;
        }
        Ok(has_heard)
    }

    /// Says what is due; what of it goes by way of home.
    fn say_due(&mut self, now: Instant) -> Option<Note> {
        self.says_at.take_if(|at| *at <= now)?;
        if let Link::Broken = self.link {
            let remark = self.flow.stopped()?;
            self.says_at = Some(now + AGAIN);
            return Some(self.note(Says::Remark(remark)));
        }
        if self.flow.has_untold() {
            self.flow.tell_read();
        }
        self.flush();
        None
    }
}

impl Shortcuts {
    pub fn get(&mut self, key: Key) -> Option<&mut Shortcut> {
        self.all.iter_mut().find(|one| one.key == key)
    }

    /// The others come before this one from now on.
    pub fn to_the_back(&mut self, key: Key) {
        self.all.sort_by_key(|one| one.key == key);
    }

    /// Whether the other side has ended any, which is to be done here, too.
    pub fn has_ended(&self) -> bool {
        self.all.iter().any(|one| one.flow.is_over()) || !self.deferred.is_empty()
    }

    /// The guest asks what there is to read: also of those that were left to it.
    pub fn hear_resting(&mut self) {
        for one in self.all.iter_mut().filter(|one| one.rests_until.is_some()) {
            if one.flow.readable(1).is_empty() {
                one.hear();
            }
        }
    }

    /// Something is waited for: all are listened to.
    pub fn wake(&mut self) {
        self.all.iter_mut().for_each(|one| one.rests_until = None);
    }

    /// What is to be watched.
    pub fn sources(&self) -> impl Iterator<Item = Source> {
        self.all.iter().filter_map(Shortcut::source)
    }

    /// When they are to be served though nothing has come.
    pub fn due(&self) -> Option<Instant> {
        let times = self
            .all
            .iter()
            .flat_map(|one| [one.says_at, one.rests_until]);
        times.flatten().min()
    }

    /// Hears the other hosts, if something has `come`, and says what is due.
    pub fn serve(&mut self, come: bool) {
        for shortcut in &mut self.all {
            shortcut
                .rests_until
                .take_if(|until| *until <= Instant::now());
            self.has_news |= come && shortcut.source().is_some() && shortcut.hear();
            self.notes.extend(shortcut.say_due(Instant::now()));
        }
    }

    /// Goes on from where the guest has got on a lane.
    pub fn end_lane(&mut self, key: Key, closed: &Closed, board: &Board) {
        let Some(shortcut) = self.get(key) else {
            return;
        };
        if let Link::Open(connection) = &mut shortcut.link {
            connection.end_lane(closed);
            shortcut.rests_until = connection.is_lane_by();
        }
        let (read, log) = ((closed.tally.text, closed.tally.heard), |place| {
            board.read(place).ok()
        });
        if shortcut
            .flow
            .program_has(read, closed.logged.clone(), log)
            .is_err()
        {
            shortcut.breaks(&io::ErrorKind::InvalidData.into());
        }
        // A reader has what comes by itself.
        let hears = !closed.unread.is_empty() || closed.has_only_sent();
        if hears || closed.is_broken {
            shortcut.hear();
        }
        shortcut.flush();
        for note in std::mem::take(&mut self.deferred) {
            self.hear_note(note);
        }
    }

    /// Somebody has come by the guest's door, who is invited to one shortcut at a time.
    pub fn enters(&mut self, fd: OwnedFd) {
        if let Some(shortcut) = self.all.iter_mut().find(|one| one.is_awaited()) {
            shortcut.link = Link::Awaited(Connection::new(fd).ok());
        }
    }

    /// Another host has said something by way of home.
    pub fn hear_note(&mut self, note: Note) {
        let Says::Remark(remark) = note.says else {
            self.invitations.retain(|(at, _)| at.elapsed() < IDLE);
            if self.invitations.len() < FEW {
                self.invitations.push((Instant::now(), note));
            }
            return;
        };
        self.has_news = true;
        match self.get(note.key).filter(|one| one.ends.other == note.from) {
            Some(shortcut) if shortcut.is_lane() => self.deferred.push(note),
            Some(shortcut) => {
                // What is still on the link must not count once this side has said how much it has.
                shortcut.link = Link::Broken;
                if shortcut.flow.hear(remark, &[]).is_err() {
                    log::warn!(
                        "unexpected message from the host of process {}: {remark:?}",
                        note.from
                    );
                }
                shortcut.flush();
            }
            None if note.asks() => self.notes.push(note.answered(Remark::LONG_OVER)),
            None => {}
        }
    }

    /// The invitation to a shortcut for this descriptor.
    pub fn take_invitation(&mut self, fd: i32) -> Option<Note> {
        let is_for = |(at, note): &(Instant, Note)| {
            matches!(&note.says, Says::Invites { fds, .. } if fds.contains(&fd))
                && at.elapsed() < IDLE
        };
        let at = self.invitations.iter().position(is_for)?;
        Some(self.invitations.remove(at).1)
    }

    /// What was unread is at home: the other host is told so.
    pub fn remove(&mut self, key: Key) -> Option<Shortcut> {
        let at = self.all.iter().position(|one| one.key == key)?;
        let mut shortcut = self.all.remove(at);
        if let Some(remark) = shortcut.flow.over() {
            remark.encode(&mut shortcut.flow.out);
            shortcut.flush();
            if let Link::Broken = shortcut.link {
                self.notes.push(shortcut.note(Says::Remark(remark)));
            }
        }
        Some(shortcut)
    }

    /// The guest has been killed. What it has written is read all the same.
    pub fn abandon(&mut self) {
        for mut shortcut in self.all.drain(..) {
            if let Link::Open(mut connection) = shortcut.link {
                Remark::Gone.encode(&mut shortcut.flow.out);
                connection.output().append(&mut shortcut.flow.out);
                if let Err(error) = connection.finish(LINGERS) {
                    log::debug!("the last words of {}: {error}", shortcut.pid);
                }
            }
        }
    }
}
