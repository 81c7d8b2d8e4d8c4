//! A guest's control endpoint: its connections to the warden and to this node's mosd.
//!
//! It is served even while the host is blocked on a deputy, so queries are answered and stop
//! signals take effect at once. Anything else is queued as a [`ControlEvent`]. Its lock must
//! therefore not be held during a request to a deputy.
//!
//! A forked child gets its own endpoint, which connects only if the child lives long enough. Exec
//! keeps the endpoint. After a migration, the destination opens a new one.

pub(crate) mod copies;
pub(crate) mod cpu_limit;
mod idle;
pub(crate) mod keepalive;
pub(crate) mod loss;
mod mosd;
mod outage;
mod probe;
mod requests;
mod stop;
mod wait;
mod warden;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::config::{self, Disabled, Paths};
use crate::guest::control::copies::CopyChecks;
use crate::guest::control::outage::Leases;
use crate::guest::control::requests::{LimitedReturn, Requester};
use crate::image::HomeId;
use crate::sys::errno::gone;
use crate::sys::ids::Pid;
use crate::sys::outage::set_timeout;
use crate::sys::poll::Source;
use crate::sys::tracked::CpuClock;
use crate::wire::channel::Token;
use crate::wire::client::Client;
use crate::wire::compression::Compressor;
use crate::wire::control::{FromMosd, Frozen, HomeFile, Place, ProcInfo, Target, ToMosd, Weighed};
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::ctl_ext::ToHostExt;
use crate::wire::extension::{Features, Incoming, Message};

pub(crate) use idle::IdleTimer;
pub use requests::MigrationRequest;
pub use wait::Peers;
pub use warden::WardenLink;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A child that exits within this time is never announced.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(100);
/// The reason for refusing to migrate a stopped process.
pub const STOPPED: &str = "it is stopped";

#[derive(Debug)]
pub enum ControlEvent {
    Warden(ToHost),
    /// The warden was restarted and has lost its state.
    NewWarden,
    Migrate(MigrationRequest),
    /// mosd expels the guest.
    Evacuate,
}

struct GuestInfo {
    pid: Pid,
    node: Ipv4Addr,
    nmigs: u32,
    cpu: CpuClock,
    unmovable: Option<String>,
    load: Option<Weighed>,
    /// The host times a sleep for it, and forwards none of its syscalls.
    has_timed_sleep: bool,
}

pub struct Control {
    /// The connection to mosd, opened on first use.
    client: Option<Client>,
    mosd: Source,
    registered: bool,
    reconnect_at: Option<Instant>,
    announce_at: Option<Instant>,
    /// The warden knew of this host before the guest ran.
    was_expected: bool,
    warden: WardenLink,
    /// The connection to the warden has failed since that was last checked.
    lost: bool,
    is_loss_recorded: bool,
    /// The warden has asked for the guest's leases, and whether for its `vfork` child.
    expiry_request: Option<bool>,
    /// A child or another node may be getting the copies that the leases cover.
    shares_leases: bool,
    home: HomeId,
    guest: Option<GuestInfo>,
    /// The home process is stopped, so the guest must not run.
    stopped: bool,
    leases: Leases,
    copies: CopyChecks,
    /// Pages of the stopped guest that a process at home is reading.
    wanted_pages: Vec<u64>,
    events: VecDeque<ControlEvent>,
    /// Migration requests from mosd that await an outcome.
    unanswered: BTreeMap<u64, Target>,
    limited_return: Option<LimitedReturn>,
    /// New deputy channels by token.
    channels: BTreeMap<String, OwnedFd>,
    /// Why mosd will not deliver an expected channel.
    refused: Option<String>,
    /// The replies to the last lookup in the mapped-file cache.
    found: Option<(HomeFile, Option<OwnedFd>)>,
    popular: Option<HomeFile>,
    peers: Arc<dyn Peers>,
    stream_token: Option<Token>,
}

impl Control {
    /// Connects to the warden. `client` has registered with mosd.
    pub fn new(client: Client, home: HomeId, peers: Arc<dyn Peers>) -> io::Result<Control> {
        let mut control = Control::unannounced(home, peers);
        control.announce_at = None;
        (control.registered, control.was_expected) = (true, true);
        control.warden.open(&client, &control.home)?;
        control.mosd = Source::new(&client);
        control.client = Some(client);
        Ok(control)
    }

    /// An endpoint that connects on first use, or after a short delay.
    pub fn unannounced(home: HomeId, peers: Arc<dyn Peers>) -> Control {
        Control {
            mosd: Source::NONE,
            client: None,
            registered: false,
            reconnect_at: None,
            announce_at: Some(Instant::now() + ANNOUNCE_DELAY),
            was_expected: false,
            warden: WardenLink::new(),
            lost: false,
            is_loss_recorded: false,
            expiry_request: None,
            shares_leases: false,
            home,
            guest: None,
            stopped: false,
            leases: Leases::None,
            copies: CopyChecks::new(),
            wanted_pages: Vec::new(),
            events: VecDeque::new(),
            unanswered: BTreeMap::new(),
            limited_return: None,
            channels: BTreeMap::new(),
            refused: None,
            found: None,
            popular: None,
            peers,
            stream_token: None,
        }
    }

    /// Lists the guest from now on: others may learn of its arrival before this host does.
    pub fn set_guest(&mut self, pid: Pid, node: Ipv4Addr, nmigs: u32) {
        self.guest = Some(GuestInfo {
            pid,
            node,
            nmigs,
            cpu: CpuClock::new(pid.0),
            unmovable: None,
            load: None,
            has_timed_sleep: false,
        });
    }

    pub fn is_unannounced(&self) -> bool {
        self.announce_at.is_some()
    }

    /// Registers with mosd, which may have reserved capacity for the guest.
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

    fn announce(&mut self) {
        self.announce_at = None;
        if !self.registered {
            self.register();
        }
        self.advance();
        self.report_running();
    }

    pub fn close(&mut self) {
        self.warden = WardenLink::new();
        if let Some(client) = &self.client {
            let _ = client.hang_up();
        }
    }

    pub fn was_expected(&self) -> bool {
        self.was_expected
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped || self.leases == Leases::Expired
    }

    pub fn client(&mut self) -> io::Result<&mut Client> {
        if self.client.is_none() {
            let client = Client::connect(&Paths::from_env())?;
            self.mosd = Source::new(&client);
            self.client = Some(client);
        }
        self.client.as_mut().ok_or_else(gone)
    }

    /// Continues connecting to the warden. Returns whether the connection is new.
    fn advance(&mut self) -> bool {
        match &self.client {
            Some(client) => self.warden.advance(client, &self.home),
            None => false,
        }
    }

    pub fn next_event(&mut self) -> Option<ControlEvent> {
        self.events.pop_front()
    }

    /// Sends to the warden if it is connected. A new warden is brought up to date separately.
    pub fn send(&mut self, message: &FromHost) {
        self.report_reads();
        self.try_send(message);
    }

    /// Sends a base message or an extension. Returns false if the warden is not connected, or has
    /// not announced the message's feature yet.
    pub(crate) fn try_send(&mut self, message: &impl Message) -> bool {
        if self.is_unannounced() {
            self.announce();
        }
        let sent = self.warden.try_send(message);
        self.lost |= !self.has_warden();
        sent
    }

    pub fn report_unmovable(&mut self, why: Option<String>) {
        if let Some(guest) = &mut self.guest {
            guest.unmovable.clone_from(&why);
        }
        let pid = self.home.pid;
        self.send(&FromHost::Stays { pid, why });
    }

    pub fn set_load(&mut self, load: Weighed) {
        if let Some(guest) = &mut self.guest {
            guest.load = Some(load);
        }
    }

    /// That of the last [`Control::set_load`].
    pub(crate) fn load_mut(&mut self) -> Option<&mut Weighed> {
        self.guest.as_mut()?.load.as_mut()
    }

    pub(crate) fn warden_has(&self, feature: Features) -> bool {
        self.warden.features.contains(feature)
    }

    /// For what the warden's movers and services read, and for what they may be asked to send.
    pub(crate) fn home_compressor(&self) -> Compressor {
        Compressor::for_peer(self.warden.features)
    }

    pub(crate) fn home_reads_differences(&self) -> bool {
        (self.warden.features).contains(Features::JOURNAL_DIFFERENCES)
    }

    pub fn has_warden(&self) -> bool {
        self.warden.is_connected()
    }

    /// Whether requests sent since the previous call may go unanswered.
    pub fn has_lost_warden(&mut self) -> bool {
        std::mem::take(&mut self.lost) || !self.has_warden() && !self.is_unannounced()
    }

    pub fn lose_mosd(&mut self) {
        self.reconnect_at = Some(Instant::now() + RECONNECT_INTERVAL);
        // The next mosd will reuse these IDs.
        self.unanswered.clear();
        self.limited_return = None;
    }

    pub fn has_mosd(&self) -> bool {
        self.reconnect_at.is_none()
    }

    /// The connections to the warden and to mosd.
    pub fn sources(&self) -> [Source; 2] {
        let mosd = if self.has_mosd() {
            self.mosd
        } else {
            Source::NONE
        };
        [self.warden.source(), mosd]
    }

    /// The longest time that the event loop may sleep.
    pub fn timeout(&self) -> Option<Duration> {
        if self.events.is_empty() {
            self.retry_in()
        } else {
            Some(Duration::ZERO)
        }
    }

    fn retry_in(&self) -> Option<Duration> {
        if self.has_buffered() {
            return Some(Duration::ZERO);
        }
        let mosd = self.reconnect_at;
        let mosd = mosd.map(|at| at.saturating_duration_since(Instant::now()));
        let wanted_pages = (!self.wanted_pages.is_empty()).then_some(STOP_POLL_INTERVAL);
        let till = |at: Instant| at.saturating_duration_since(Instant::now());
        let warden = match self.announce_at {
            Some(at) => Some(till(at)),
            None => self.warden.retry_in(),
        };
        let others = [mosd, wanted_pages, warden, self.peers.deadline().map(till)];
        others
            .into_iter()
            .flatten()
            .chain(self.lease_check_in())
            .min()
    }

    fn has_buffered(&self) -> bool {
        self.has_mosd() && self.client.as_ref().is_some_and(Client::has_message)
    }

    /// Reads the ready connections and reopens lost ones.
    pub fn serve(&mut self, is_ready: impl Fn(Source) -> bool) {
        self.check_leases();
        let [warden, mosd] = self.sources().map(is_ready);
        if warden {
            self.read_warden();
        }
        if mosd || self.has_buffered() {
            self.read_mosd();
        }
        if self.announce_at.is_some_and(|at| at <= Instant::now()) {
            self.announce();
        }
        let is_new = !self.is_unannounced() && self.advance();
        if is_new && self.guest.is_some() {
            self.report_running();
            self.events.push_back(ControlEvent::NewWarden);
        }
        if self.reconnect_at.is_some_and(|at| at <= Instant::now()) {
            let home = self.home.node;
            let found = self.client().and_then(|client| {
                client.reconnect(&ToMosd::Host { home })?;
                Ok(Source::new(client))
            });
            if let Ok(source) = found {
                self.mosd = source;
            }
            self.reconnect_at = found.is_err().then(|| Instant::now() + RECONNECT_INTERVAL);
        }
        if self.stopped {
            self.refuse_requests();
        }
        if !self.wanted_pages.is_empty() {
            self.send_pages();
        }
        self.send_notes();
    }

    /// The warden replies if the stop state differs.
    pub fn report_running(&mut self) {
        let Some(guest) = &self.guest else {
            return;
        };
        let (pid, why) = (self.home.pid, guest.unmovable.clone());
        let running = FromHost::Running {
            pid,
            node: guest.node,
            nmigs: guest.nmigs,
            halted: self.stopped,
        };
        self.send(&running);
        if why.is_some() {
            self.send(&FromHost::Stays { pid, why });
        }
    }

    fn read_warden(&mut self) {
        for message in self.warden.receive_all() {
            match message {
                Incoming::Base(message) => self.on_warden_message(message),
                Incoming::Extension(ToHostExt::LossRecorded) => self.is_loss_recorded = true,
                Incoming::Extension(ToHostExt::ExpireLeases { for_child }) => {
                    self.on_expiry_request(for_child)
                }
                Incoming::Extension(ToHostExt::Copies(reply)) => self.copies.reply = Some(reply),
                Incoming::Extension(ToHostExt::Probe) => self.answer_probe(),
                // The link has recorded them.
                Incoming::Extension(ToHostExt::Features(_)) => {}
                Incoming::Extension(ToHostExt::DisabledOptimizations(bits)) => {
                    Disabled(bits).apply()
                }
            }
        }
        self.lost |= !self.has_warden();
    }

    fn on_warden_message(&mut self, message: ToHost) {
        self.track_writers(&message);
        match message {
            ToHost::Stop { .. } => self.stop_guest(),
            ToHost::Continue { .. } => self.stopped = false,
            ToHost::Show { at, .. } => return self.wanted_pages.push(at),
            ToHost::Move {
                id, to, patient, ..
            } => {
                let request = MigrationRequest::by(Requester::Warden(id), to, patient);
                return self.queue_request(request);
            }
            ToHost::Note(note) => return self.peers.on_note(note),
            _ => {}
        }
        self.events.push_back(ControlEvent::Warden(message));
    }

    fn read_mosd(&mut self) {
        while self.has_mosd()
            && let Some(client) = &mut self.client
            && client.wait_readable(Duration::ZERO).is_ok()
        {
            match client.recv() {
                Ok((FromMosd::ListYours { id }, _)) => {
                    let procs = self.info().into_iter().collect();
                    self.send_to_mosd(&ToMosd::Mine { id, procs });
                }
                Ok((FromMosd::Weigh { id }, _)) => {
                    let guest = self.guest.as_ref();
                    let load = guest.and_then(|guest| guest.load);
                    if let Some(Weighed { calls, bytes, .. }) = load {
                        log::trace!("sent home: {calls} syscalls, {bytes} bytes");
                    }
                    let procs = load.map(|load| Weighed {
                        movable: load.movable && !self.stopped,
                        ..load
                    });
                    let procs = procs.into_iter().collect();
                    self.send_to_mosd(&ToMosd::Weights { id, procs });
                }
                Ok((
                    FromMosd::Move {
                        id, to, patient, ..
                    },
                    _,
                )) => self.on_move(id, to, patient),
                Ok((FromMosd::CgroupFrozen(trees), _)) => self.on_cgroup_frozen(&trees),
                Ok((FromMosd::Evacuate, _)) => self.on_eviction(),
                Ok((FromMosd::EvacuateStopped, _)) if self.stopped => {
                    self.send(&FromHost::MustLeave { pid: self.home.pid });
                }
                Ok((FromMosd::Channel { token }, Some(fd))) => {
                    // An outage may begin before the channel is in use.
                    let _ = set_timeout(&fd, config::outage::timeout());
                    self.channels.insert(token, fd);
                }
                Ok((FromMosd::Enters, Some(fd))) => self.peers.accept(fd),
                Ok((FromMosd::Error(why), _)) => self.refused = Some(why),
                Ok((FromMosd::Popular { file }, _)) => self.popular = Some(file),
                Ok((FromMosd::Contents { file }, fd)) => self.found = Some((file, fd)),
                Ok(_) => {}
                Err(_) => self.lose_mosd(),
            }
        }
    }

    fn send_to_mosd(&mut self, message: &ToMosd) {
        if self
            .client()
            .and_then(|client| client.send(message))
            .is_err()
        {
            self.lose_mosd();
        }
    }

    fn info(&self) -> Option<ProcInfo> {
        // A process hosted on its home node is listed by its warden.
        let guest = self.guest.as_ref()?;
        if self.home.node == guest.node {
            return None;
        }
        let stopped = || self.stopped.then(|| STOPPED.to_owned());
        Some(ProcInfo {
            pid: guest.pid.0,
            uid: self.home.uid,
            place: Place::Home,
            from: Some(self.home.node),
            origpid: Some(self.home.pid),
            frozen: Frozen::NotApplicable,
            nmigs: guest.nmigs,
            stays: Control::describe_outage()
                .or_else(|| guest.unmovable.clone())
                .or_else(stopped),
            locked: false,
            cpu_away_ns: guest.cpu.nanoseconds(),
            returns: None,
            expected: None,
            unsaved: None,
        })
    }
}
