//! Where others reach the host: the warden at home, and the mosd of this node. Whoever asks has his answer at once, and a guest whose home is stopped
//! stops, also while a deputy keeps the host waiting. What takes more than that is left to the host's loop.

mod awaited;
mod halted;
mod meanwhile;
mod notes;
mod orders;
pub mod shortcuts;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::guest::ctl::Ctl;
use crate::guest::desk::shortcuts::Shortcuts;
use crate::guest::journey::{Asker, Order};
use crate::image::HomeId;
use crate::sys::errno::gone;
use crate::sys::poll::Source;
use crate::sys::tracked::CpuClock;
use crate::wire::channel::Token;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Frozen, HomeFile, Place, ProcInfo, Target, ToMosd, Weighed};
use crate::wire::ctl::{FromHost, ToHost};

/// How often a mosd that ended is looked for.
const MOSD_AGAIN: Duration = Duration::from_millis(200);
/// How soon it is seen again whether all threads have stopped.
const STOPS: Duration = Duration::from_millis(1);
/// A guest that was made here, and has ended by then, nobody need hear of.
const SHORT: Duration = Duration::from_millis(100);
/// Why a guest does not leave whose home process is stopped: that could not take part.
pub const STOPPED: &str = "it is stopped";

/// What somebody has said that the host's loop is to act on.
#[derive(Debug)]
pub enum Notice {
    Warden(ToHost),
    /// There is a warden again, which knows of nothing.
    NewWarden,
    /// The warden or mosd has the guest move.
    Go(Order),
    /// mosd sends it away.
    Evacuate,
}

/// A guest, as others know it.
struct Guest {
    /// The number here of its process.
    group: i32,
    node: Ipv4Addr,
    nmigs: u32,
    cpu: CpuClock,
    /// Why it cannot move for now, as home was told.
    stays: Option<String>,
    /// As it was when the host's loop last had time for that.
    weighed: Option<Weighed>,
}

pub struct Desk {
    /// The connection with mosd; `None`: nobody has needed one yet.
    client: Option<Client>,
    mosd: Source,
    /// It knows that there is a guest.
    registered: bool,
    /// When a mosd that ended is looked for again.
    mosd_at: Option<Instant>,
    /// When mosd and the warden hear of the guest, which has just been made; they do earlier if there is something to tell.
    told_at: Option<Instant>,
    /// The warden has known of this host before the guest ran. Of others it may not know yet when they end, though they are no longer quiet.
    pub was_expected: bool,
    ctl: Ctl,
    /// The warden was lost since that was last asked.
    lost: bool,
    home: HomeId,
    /// From when on it is here.
    guest: Option<Guest>,
    /// The home process is stopped: the guest stays stopped.
    halted: bool,
    /// Addresses of pages that somebody at home reads while it is.
    read: Vec<u64>,
    words: VecDeque<Notice>,
    /// The orders whose outcome mosd has not been told yet.
    unanswered: BTreeMap<u64, Target>,
    /// Channels of deputies that have come, and why one will not.
    channels: BTreeMap<String, OwnedFd>,
    refused: Option<String>,
    /// What mosd has said of the contents of a file.
    found: Option<(HomeFile, Option<OwnedFd>)>,
    popular: Option<HomeFile>,
    pub shortcuts: Shortcuts,
    /// By which the links of shortcuts come.
    door: Option<Token>,
}

impl Desk {
    /// Of a host that has registered with mosd, for a guest of this home.
    ///
    /// # Errors
    ///
    /// Why home cannot be reached: then the guest is not to come.
    pub fn new(client: Client, home: HomeId) -> io::Result<Desk> {
        let mut desk = Desk::quiet(home);
        (desk.told_at, desk.registered, desk.was_expected) = (None, true, true);
        desk.ctl.open(&client, &desk.home)?;
        desk.mosd = Source::new(&client);
        desk.client = Some(client);
        Ok(desk)
    }

    /// Of a guest that has just been made, of which nobody has heard.
    pub fn quiet(home: HomeId) -> Desk {
        Desk {
            mosd: Source::NONE,
            client: None,
            registered: false,
            mosd_at: None,
            told_at: Some(Instant::now() + SHORT),
            was_expected: false,
            ctl: Ctl::new(),
            lost: false,
            home,
            guest: None,
            halted: false,
            read: Vec::new(),
            words: VecDeque::new(),
            unanswered: BTreeMap::new(),
            channels: BTreeMap::new(),
            refused: None,
            found: None,
            popular: None,
            shortcuts: Shortcuts::default(),
            door: None,
        }
    }

    /// The guest is here from now on, as process `group`.
    pub fn has(&mut self, group: i32, node: Ipv4Addr, nmigs: u32) {
        self.receives(group, node, nmigs);
        if !self.is_quiet() {
            self.tell_running();
        }
    }

    /// It is on its way to here: who asks is told of it, as others may know that it has arrived before this host does.
    pub fn receives(&mut self, group: i32, node: Ipv4Addr, nmigs: u32) {
        self.guest = Some(Guest {
            group,
            node,
            nmigs,
            cpu: CpuClock::new(group),
            stays: None,
            weighed: None,
        });
    }

    /// Whether nobody has heard of the guest yet.
    pub fn is_quiet(&self) -> bool {
        self.told_at.is_some()
    }

    /// mosd hears of the guest, which it may have promised a place.
    pub fn register(&mut self) {
        let home = self.home.node;
        let registered = self
            .client()
            .and_then(|client| client.register(&ToMosd::Host { home }));
        self.registered = registered.is_ok();
        if !self.registered {
            self.lose_mosd();
        }
    }

    /// The warden hears of the guest, and mosd, if it has not yet.
    fn introduce(&mut self) {
        self.told_at = None;
        if !self.registered {
            self.register();
        }
        self.advance();
        self.tell_running();
    }

    /// Nobody need know of the guest any more.
    pub fn close(&mut self) {
        self.ctl = Ctl::new();
        if let Some(client) = &self.client {
            // It may be closed already.
            let _ = client.hang_up();
        }
    }

    pub fn is_halted(&self) -> bool {
        self.halted
    }

    /// By which other connections are made.
    ///
    /// # Errors
    ///
    /// When mosd does not run.
    pub fn client(&mut self) -> io::Result<&mut Client> {
        if self.client.is_none() {
            let client = Client::connect(&Paths::from_env())?;
            self.mosd = Source::new(&client);
            self.client = Some(client);
        }
        self.client.as_mut().ok_or_else(gone)
    }

    /// Goes on with connecting to the warden; true when there is a new connection.
    fn advance(&mut self) -> bool {
        match &self.client {
            Some(client) => self.ctl.advance(client, &self.home),
            None => false,
        }
    }

    /// The next thing to do.
    pub fn next_word(&mut self) -> Option<Notice> {
        self.words.pop_front()
    }

    /// Tells the warden, if it is there. A new one learns what counts when it is connected.
    pub fn tell(&mut self, message: &FromHost) {
        if self.is_quiet() {
            self.introduce();
        }
        self.ctl.send(message);
        self.lost |= !self.has_warden();
    }

    /// Tells it why the guest cannot move on for now.
    pub fn tell_stays(&mut self, why: Option<String>) {
        if let Some(guest) = &mut self.guest {
            guest.stays.clone_from(&why);
        }
        let pid = self.home.pid;
        self.tell(&FromHost::Stays { pid, why });
    }

    /// The guest as it is now, for the policy of this node.
    pub fn weigh(&mut self, weighed: Weighed) {
        if let Some(guest) = &mut self.guest {
            guest.weighed = Some(weighed);
        }
    }

    pub fn has_warden(&self) -> bool {
        self.ctl.is_connected()
    }

    /// Whether there is no warden, or another one than when this was last asked: what the former one was asked for is not answered.
    pub fn has_lost_warden(&mut self) -> bool {
        std::mem::take(&mut self.lost) || !self.has_warden() && !self.is_quiet()
    }

    /// mosd has ended.
    pub fn lose_mosd(&mut self) {
        self.mosd_at = Some(Instant::now() + MOSD_AGAIN);
        // The next one has other orders by the same numbers.
        self.unanswered.clear();
    }

    pub fn has_mosd(&self) -> bool {
        self.mosd_at.is_none()
    }

    /// What is to be watched: the warden, and mosd.
    pub fn sources(&self) -> [Source; 2] {
        let mosd = if self.has_mosd() {
            self.mosd
        } else {
            Source::NONE
        };
        [self.ctl.source(), mosd]
    }

    /// How long the host's loop need do nothing if nothing comes.
    pub fn patience(&self) -> Option<Duration> {
        if self.words.is_empty() && !self.shortcuts.has_news {
            self.retry_in()
        } else {
            Some(Duration::ZERO)
        }
    }

    /// When it is to be served though nothing has come.
    fn retry_in(&self) -> Option<Duration> {
        if self.has_unheard() {
            return Some(Duration::ZERO);
        }
        let mosd = self.mosd_at;
        let mosd = mosd.map(|at| at.saturating_duration_since(Instant::now()));
        let read = (!self.read.is_empty()).then_some(STOPS);
        let till = |at: Instant| at.saturating_duration_since(Instant::now());
        let warden = match self.told_at {
            Some(at) => Some(till(at)),
            None => self.ctl.retry_in(),
        };
        let others = [mosd, read, warden, self.shortcuts.due().map(till)];
        others.into_iter().flatten().min()
    }

    /// Whether mosd has said something that was received already.
    fn has_unheard(&self) -> bool {
        self.has_mosd() && self.client.as_ref().is_some_and(Client::has_message)
    }

    /// Hears those of whom something has come, and looks for those who are gone.
    pub fn serve(&mut self, [warden, mosd]: [bool; 2]) {
        if warden {
            self.hear_warden();
        }
        if mosd || self.has_unheard() {
            self.hear_mosd();
        }
        if self.told_at.is_some_and(|at| at <= Instant::now()) {
            self.introduce();
        }
        let is_new = !self.is_quiet() && self.advance();
        if is_new && self.guest.is_some() {
            self.tell_running();
            self.words.push_back(Notice::NewWarden);
        }
        if self.mosd_at.is_some_and(|at| at <= Instant::now()) {
            let home = self.home.node;
            let found = self.client().and_then(|client| {
                client.reconnect(&ToMosd::Host { home })?;
                Ok(Source::new(client))
            });
            if let Ok(source) = found {
                self.mosd = source;
            }
            self.mosd_at = found.is_err().then(|| Instant::now() + MOSD_AGAIN);
        }
        if self.halted {
            self.refuse_orders();
        }
        if !self.read.is_empty() {
            self.show();
        }
        self.send_notes();
    }

    /// The warden says in return if home is stopped, or no longer.
    pub fn tell_running(&mut self) {
        let Some(guest) = &self.guest else {
            return;
        };
        let (pid, why) = (self.home.pid, guest.stays.clone());
        let running = FromHost::Running {
            pid,
            node: guest.node,
            nmigs: guest.nmigs,
            halted: self.halted,
        };
        self.tell(&running);
        if why.is_some() {
            self.tell(&FromHost::Stays { pid, why });
        }
    }

    fn hear_warden(&mut self) {
        for message in self.ctl.receive() {
            match message {
                ToHost::Stop { .. } => self.halt(),
                ToHost::Continue { .. } => self.halted = false,
                ToHost::Show { at, .. } => {
                    self.read.push(at);
                    continue;
                }
                ToHost::Move {
                    id, to, patient, ..
                } => {
                    self.ordered(Order::by(Asker::Warden(id), to, patient));
                    continue;
                }
                ToHost::Note(note) => {
                    self.shortcuts.hear_note(note);
                    continue;
                }
                _ => {}
            }
            self.words.push_back(Notice::Warden(message));
        }
        self.lost |= !self.has_warden();
    }

    /// Hears all that mosd has said. What a poll has told of may have been heard since, while a deputy was waited for.
    fn hear_mosd(&mut self) {
        while self.has_mosd()
            && let Some(client) = &mut self.client
            && client.wait_readable(Duration::ZERO).is_ok()
        {
            match client.recv() {
                Ok((FromMosd::ListYours { id }, _)) => {
                    let procs = self.info().into_iter().collect();
                    self.answer(&ToMosd::Mine { id, procs });
                }
                Ok((FromMosd::Weigh { id }, _)) => {
                    let guest = self.guest.as_ref();
                    let weighed = guest.and_then(|guest| guest.weighed);
                    let procs = weighed.map(|weighed| Weighed {
                        movable: weighed.movable && !self.halted,
                        ..weighed
                    });
                    let procs = procs.into_iter().collect();
                    self.answer(&ToMosd::Weights { id, procs });
                }
                Ok((
                    FromMosd::Move {
                        id, to, patient, ..
                    },
                    _,
                )) => {
                    self.ordered(Order::by(Asker::Mosd(id), to, patient));
                }
                Ok((FromMosd::Evacuate, _)) => self.words.push_back(Notice::Evacuate),
                Ok((FromMosd::Channel { token }, Some(fd))) => {
                    self.channels.insert(token, fd);
                }
                Ok((FromMosd::Enters, Some(fd))) => self.shortcuts.enters(fd),
                Ok((FromMosd::Error(why), _)) => self.refused = Some(why),
                Ok((FromMosd::Popular { file }, _)) => self.popular = Some(file),
                Ok((FromMosd::Contents { file }, fd)) => self.found = Some((file, fd)),
                Ok(_) => {}
                Err(_) => self.lose_mosd(),
            }
        }
    }

    /// Answers mosd, which may have ended since it asked.
    fn answer(&mut self, message: &ToMosd) {
        if self
            .client()
            .and_then(|client| client.send(message))
            .is_err()
        {
            self.lose_mosd();
        }
    }

    fn info(&self) -> Option<ProcInfo> {
        // One of this node is told of by its warden.
        let guest = self.guest.as_ref()?;
        if self.home.node == guest.node {
            return None;
        }
        let stopped = || self.halted.then(|| STOPPED.to_owned());
        Some(ProcInfo {
            pid: guest.group,
            uid: self.home.uid,
            place: Place::Home,
            from: Some(self.home.node),
            origpid: Some(self.home.pid),
            frozen: Frozen::NotApplicable,
            nmigs: guest.nmigs,
            stays: guest.stays.clone().or_else(stopped),
            locked: false,
            cpu_away_ns: guest.cpu.nanoseconds(),
            returns: None,
            expected: None,
            unsaved: None,
        })
    }
}
