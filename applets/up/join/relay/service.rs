//! The running relay. Its main thread forwards the nodes' reports, another reads from node 1, and a
//! third runs Slurm's commands.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::allocations::file::{JoinFile, Written};
use crate::allocations::listener::Listener;
use crate::allocations::manager::Event;
use crate::allocations::messages::{Orders, Slot, State};
use crate::allocations::program::Directory;
use crate::allocations::relay::{FromRelay, Stream, ToRelay, lock};
use crate::allocations::slurm::{self, Slurm};
use crate::applets::up::protocol::LIMIT;
use crate::applets::up::roster::FIRST;
use crate::applets::up::routes::loopback_address;
use crate::config::joining::{HOME, RELAY};
use crate::config::links::{LinksConf, Route};
use crate::config::{Paths, outage};
use crate::link::control::{self, Control, Request, Settings};
use crate::sys::launch::set_variable;
use crate::sys::unix::{SIGTERM, SignalFd};
use crate::wire::frame::read_frame;

const INTERVAL: Duration = Duration::from_secs(1);
/// Each node reports within this time, and can then be told to exit.
const DISMISSAL: Duration = Duration::from_secs(3);
/// For the delivery of the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that wait for orders, by their instances.
type Unanswered = Mutex<BTreeMap<u64, Sender<Orders>>>;

/// The link process, through which all nodes reach each other.
pub struct Hub {
    pub control: Control,
    settings: Settings,
    slots: Vec<Slot>,
}

impl Hub {
    /// The process must have one thread.
    pub fn start(paths: &Paths, file: &JoinFile) -> io::Result<Hub> {
        fs::create_dir_all(paths.var())?;
        set_variable("MOSIX_ROOT", Some(paths.root().as_os_str()));
        let control = Control::connect_or_start(paths)?;
        // Jobs would inherit it.
        set_variable("MOSIX_ROOT", None);
        let mut conf = LinksConf::default();
        conf.routes.insert(HOME, Route::Accept);
        let settings = Settings {
            address: RELAY,
            aliases: Vec::new(),
            port: file.port,
            key: control::key(&file.secret),
            other_keys: Vec::new(),
            conf,
            is_single_user: true,
            outage_seconds: outage::UNLIMITED.as_secs(),
        };
        control.send(&Request::Configure(settings.clone()), None)?;
        Ok(Hub {
            control,
            settings,
            slots: Vec::new(),
        })
    }

    /// Admits the links of new nodes, and restores omitted slots.
    fn follow(&mut self, orders: &mut Orders) -> io::Result<()> {
        if orders.slots.is_empty() {
            orders.slots.clone_from(&self.slots);
            return Ok(());
        }
        self.slots.clone_from(&orders.slots);
        let nodes = (FIRST..).take(self.slots.len()).map(loopback_address);
        self.settings.conf.routes = nodes.map(|it| (it, Route::Accept)).collect();
        (self.control).send(&Request::Configure(self.settings.clone()), None)
    }
}

pub struct Service {
    pub stream: Arc<Stream>,
    pub file: JoinFile,
    pub files: Option<(Written, Directory)>,
    pub signals: SignalFd,
}

impl Service {
    /// Returns when the cluster has ended or node 1 is lost, and the jobs are cancelled.
    pub fn run(
        mut self,
        mut hub: Hub,
        sockets: Vec<TcpListener>,
        request: Option<slurm::Request>,
    ) -> io::Result<()> {
        let (events, received) = mpsc::channel();
        let listener = Listener {
            paths: self.stream.paths.clone(),
            secret: self.file.secret.clone(),
            events: events.clone(),
        };
        listener.start(sockets)?;
        let stream = Arc::clone(&self.stream);
        let on_reply = move |reply| stream.send(&FromRelay::Slurm(reply));
        let slurm = request.map(|it| Slurm::start(it, on_reply)).transpose()?;
        let slurm = Arc::new(Mutex::new(slurm));
        let unanswered = Arc::<Unanswered>::default();
        let shared = (self.stream.clone(), unanswered.clone(), slurm.clone());
        // Its result keeps the link process running.
        let _reader = thread::Builder::new().spawn(move || {
            let result = read(&shared.0, &mut hub, &shared.1, &shared.2);
            let _ = events.send(Event::RelayEnded(result.map_err(|it| it.to_string())));
            hub
        })?;
        if !self.forward(&received, &unanswered) {
            dismiss(&received, &unanswered);
        }
        let slurm = lock(&slurm).take();
        let remaining = slurm.and_then(|it| it.finish(&[]).err());
        self.files = None;
        let notice = remaining.as_ref().map(|it| it.notice());
        self.stream
            .send(&FromRelay::Ended(notice.map_or(Ok(()), Err)));
        // Node 1 closes the stream when it has that message. Orders may still precede the end.
        self.stream.socket.set_read_timeout(Some(CLOSE_TIMEOUT))?;
        let closed = io::copy(&mut &self.stream.socket, &mut io::sink());
        remaining.into_iter().for_each(|it| it.persist());
        closed.map(drop)
    }

    /// Returns whether node 1 has asked for the end.
    fn forward(&mut self, events: &Receiver<Event>, unanswered: &Unanswered) -> bool {
        let mut checked = Instant::now();
        loop {
            match events.recv_timeout(INTERVAL) {
                Ok(Event::Report(report, reply)) => {
                    let is_last = matches!(report.state, State::Left(_) | State::Failed(_));
                    let earlier = lock(unanswered).insert(report.instance, reply);
                    if earlier.is_none() || is_last {
                        self.stream.send(&FromRelay::Report(report));
                    }
                }
                Ok(Event::Closed(instance)) => self.stream.send(&FromRelay::Closed(instance)),
                Ok(Event::RelayEnded(result)) => return result.is_ok(),
                _ => {}
            }
            if checked.elapsed() >= INTERVAL {
                checked = Instant::now();
                let is_late = self.stream.silence() > self.file.home_timeout;
                if is_late || self.signals.take() == Some(SIGTERM) {
                    return false;
                }
            }
        }
    }
}

/// Handles the messages of node 1, up to [`ToRelay::End`].
fn read(
    stream: &Stream,
    hub: &mut Hub,
    unanswered: &Unanswered,
    slurm: &Mutex<Option<Slurm>>,
) -> io::Result<()> {
    loop {
        match read_frame(&mut &stream.socket, LIMIT)? {
            ToRelay::Orders(instance, mut orders) => {
                hub.follow(&mut orders)?;
                if let Some(node) = lock(unanswered).remove(&instance) {
                    let _ = node.send(orders);
                }
            }
            ToRelay::End => return Ok(()),
            ToRelay::Slurm(call) => {
                if let Some(slurm) = &*lock(slurm) {
                    slurm.call(call);
                }
            }
        }
    }
}

/// A node that only got scancel's SIGTERM would try to drain until it is killed, and leave its files.
fn dismiss(events: &Receiver<Event>, unanswered: &Unanswered) {
    let exit = |node: &Sender<Orders>| {
        let why = "the login node has lost its connection to node 1";
        let _ = node.send(Orders::exit(Some(why.into())));
    };
    lock(unanswered).values().for_each(exit);
    let deadline = Instant::now() + DISMISSAL;
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        if let Ok(Event::Report(_, node)) = events.recv_timeout(left) {
            exit(&node);
        }
    }
}
