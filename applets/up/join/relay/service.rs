//! The running relay. Its main thread forwards the nodes' reports, another reads from node 1, and a
//! third runs Slurm's commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::allocations::file::{JoinFile, Written};
use crate::allocations::listener::Listener;
use crate::allocations::manager::Event;
use crate::allocations::messages::{Orders, Slot, State};
use crate::allocations::relay::{FromRelay, Stream, ToRelay, lock};
use crate::allocations::sbatch::{Reply, Slurm};
use crate::applets::up::protocol::LIMIT;
use crate::applets::up::roster::FIRST;
use crate::applets::up::routes::loopback_address;
use crate::config::Paths;
use crate::config::joining::{HOME, RELAY};
use crate::config::links::{LinksConf, Route};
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
            outage_seconds: file.home_timeout.as_secs(),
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
    pub files: Vec<Written>,
    pub signals: SignalFd,
}

impl Service {
    /// Returns when the cluster has ended or node 1 is lost, and the jobs are cancelled.
    pub fn run(
        mut self,
        mut hub: Hub,
        sockets: Vec<TcpListener>,
        slurm: Option<Slurm>,
    ) -> io::Result<()> {
        let ((events, received), (to_slurm, calls)) = (mpsc::channel(), mpsc::channel());
        let listener = Listener {
            paths: self.stream.paths.clone(),
            secret: self.file.secret.clone(),
            events: events.clone(),
        };
        listener.start(sockets)?;
        let stream = Arc::clone(&self.stream);
        let run = move || slurm.map_or(Ok(()), |it| run_slurm(it, &calls, &stream));
        let jobs = thread::Builder::new().spawn(run)?;
        let unanswered = Arc::<Unanswered>::default();
        let shared = (self.stream.clone(), unanswered.clone(), to_slurm.clone());
        // Its result keeps the link process running.
        let _reader = thread::Builder::new().spawn(move || {
            let result = read(&shared.0, &mut hub, &shared.1, &shared.2);
            let _ = events.send(Event::RelayEnded(result.map_err(|it| it.to_string())));
            hub
        })?;
        if !self.forward(&received, &unanswered) {
            dismiss(&received, &unanswered);
        }
        let _ = to_slurm.send(ToRelay::End);
        let cancelled = jobs.join().map_err(|_| io::ErrorKind::Other)?;
        self.files.clear();
        self.stream.send(&FromRelay::Ended(cancelled));
        // Node 1 closes the stream when it has that message. Orders may still precede the end.
        self.stream.socket.set_read_timeout(Some(CLOSE_TIMEOUT))?;
        io::copy(&mut &self.stream.socket, &mut io::sink()).map(drop)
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
    slurm: &Sender<ToRelay>,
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
            other => drop(slurm.send(other)),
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

/// Keeps its own list of the jobs, in order to cancel them without node 1.
fn run_slurm(mut slurm: Slurm, calls: &Receiver<ToRelay>, stream: &Stream) -> Result<(), String> {
    let mut jobs = BTreeSet::new();
    loop {
        match calls.recv() {
            Ok(ToRelay::Slurm(call)) => {
                let reply = slurm.execute(call);
                if let Reply::Submitted(Ok((id, cluster))) = &reply {
                    jobs.insert(id.clone());
                    slurm.cluster.clone_from(cluster);
                }
                stream.send(&FromRelay::Slurm(reply));
            }
            Ok(ToRelay::Forget(id)) => {
                slurm.take_output(&id);
                jobs.remove(&id);
            }
            _ => break,
        }
    }
    let jobs = Vec::from_iter(jobs);
    let cancelled = slurm.cancel(&jobs);
    for id in &jobs {
        slurm.take_output(id);
    }
    cancelled.map_err(|it| it.to_string())
}
