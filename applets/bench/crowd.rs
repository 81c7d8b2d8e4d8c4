//! What it costs mosd to know 10,000 nodes: all but the playground's two are played here, each at an address of its own, and tell as much
//! as nodes of such a cluster do.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use crate::config::{Paths, read_ports, read_secret, read_text, save};
use crate::gossip::{Item, Load, MAX_DATAGRAM, Message, UNIT, WINDOW};
use crate::sys::tracked::CpuClock;
use crate::sys::{procfs, unix};
use crate::wire::control::Admin;
use crate::wire::keys;
use mio::net::UdpSocket;
use mio::{Events, Interest, Poll, Token};

use super::lab::Lab;
use super::report::{About, Figure, Placement};
use super::stats::Spread;
use super::taking::lacks;
use crate::applets::cluster;
use crate::applets::mosctl::order;

const NODES: usize = 10_000;
const QUICK_NODES: usize = 100;
/// How long mosd is watched.
const WATCHED: Duration = Duration::from_secs(20);
const QUICK_WATCHED: Duration = Duration::from_millis(600);
/// Until then mosd must know all nodes.
const PATIENCE: Duration = Duration::from_secs(60);
/// Reports that are passed on are at most so old, in units of time.
const OLDEST: u64 = 6;
const MEBI: f64 = 1_048_576.0;

/// Resident memory.
pub fn memory(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let mosd = lab.daemons[0];
    among_many(lab, about, |_| {
        Ok(procfs::status(mosd)?.vm_rss_bytes as f64 / MEBI)
    })
}

/// CPU time in a second.
pub fn time(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let watched = if lab.quick() { QUICK_WATCHED } else { WATCHED };
    let clock = CpuClock::new(lab.daemons[0]);
    among_many(lab, about, |crowd| {
        let (before, begin) = (clock.nanoseconds(), Instant::now());
        crowd.talk(watched)?;
        let used = (clock.nanoseconds() - before) as f64 * 1e-6;
        Ok(used / begin.elapsed().as_secs_f64())
    })
}

/// Measures this node's mosd when it knows them all.
fn among_many(
    lab: &Lab,
    about: About,
    measure: impl Fn(&mut Crowd) -> io::Result<f64>,
) -> io::Result<Vec<Figure>> {
    let nodes = if lab.quick() { QUICK_NODES } else { NODES };
    let paths = Paths::from_env();
    let map = read_text(&paths.map())
        .map_err(io::Error::other)?
        .unwrap_or_default();
    let mut crowd = Crowd::new(&paths, nodes - 2)?;
    let larger = format!("{map}\n{} {}\n", crowd.first, crowd.sockets.len());
    let configure = |map: &str| {
        save(&paths.map(), map, 0o644).map_err(io::Error::other)?;
        order(Admin::Reread { wait: false })
    };
    configure(&larger)?;
    let measured = crowd.introduce().and_then(|()| measure(&mut crowd));
    configure(&map)?;
    let value = Spread::exact(measured?);
    Ok(vec![Figure::alone(about, Placement::Any, value)])
}

/// Nodes with consecutive addresses.
struct Crowd {
    first: Ipv4Addr,
    sockets: Vec<UdpSocket>,
    poll: Poll,
    secret: Vec<u8>,
    mosd: SocketAddr,
    me: Ipv4Addr,
    /// mosd's life, once it has said something.
    echo: u64,
    sequence: u64,
    started: Instant,
    /// Messages that the nodes have sent of themselves.
    told: u64,
}

impl Crowd {
    fn new(paths: &Paths, nodes: usize) -> io::Result<Crowd> {
        let ports = read_ports(&paths.ports()).map_err(io::Error::other)?;
        let secret = read_secret(&paths.secret()).map_err(io::Error::other)?;
        let me = cluster::status(&mut cluster::connect()?)?.me.address;
        let [net, playground, ..] = me.octets();
        let first = Ipv4Addr::new(net, 255 - playground, 0, 1);
        unix::raise_file_limit()?;
        let poll = Poll::new()?;
        let mut sockets = Vec::with_capacity(nodes);
        for at in 0..nodes {
            let address = SocketAddr::from((nth(first, at), ports.udp));
            let mut socket = UdpSocket::bind(address).map_err(|error| {
                let what = format!(
                    "cannot bind more than {at} sockets for {nodes} simulated nodes: {error}"
                );
                lacks(what)
            })?;
            poll.registry()
                .register(&mut socket, Token(at), Interest::READABLE)?;
            sockets.push(socket);
        }
        Ok(Crowd {
            first,
            sockets,
            poll,
            secret: keys::derive(&secret, keys::Purpose::Gossip).to_vec(),
            mosd: (me, ports.udp).into(),
            me,
            echo: 0,
            sequence: 0,
            started: Instant::now(),
            told: 0,
        })
    }

    /// Talks until mosd knows all nodes.
    fn introduce(&mut self) -> io::Result<()> {
        let until = Instant::now() + PATIENCE;
        let mut next = 0;
        while Instant::now() < until {
            self.talk(Duration::from_millis(UNIT))?;
            // All at once would not fit into mosd's queue.
            for _ in 0..if self.echo == 0 { 0 } else { WINDOW } {
                let told: Vec<usize> = (next..next + WINDOW).collect();
                self.tell(next, &told, false)?;
                next += WINDOW;
            }
            let known = cluster::status(&mut cluster::connect()?)?.nodes;
            if known.iter().filter(|node| node.alive).count() >= self.sockets.len() {
                return Ok(());
            }
        }
        Err(io::Error::other(
            "timed out waiting for mosd to discover all simulated nodes",
        ))
    }

    /// Does what such nodes do: they answer, and in each unit of time one of them chooses mosd to tell it something.
    fn talk(&mut self, time: Duration) -> io::Result<()> {
        let until = Instant::now() + time;
        let mut events = Events::with_capacity(1024);
        loop {
            let now = Instant::now();
            if now >= until {
                return Ok(());
            }
            let unit = Duration::from_millis(UNIT);
            let next = self.started + unit * (self.told as u32 + 1);
            if now >= next {
                self.told += 1;
                self.tell_newest(self.anyone(), true)?;
                continue;
            }
            self.poll.poll(&mut events, Some(next.min(until) - now))?;
            for event in &events {
                self.hear(event.token().0)?;
            }
        }
    }

    fn anyone(&self) -> usize {
        (unix::random_u64() % self.sockets.len() as u64) as usize
    }

    /// Node `from` tells of itself and of others.
    fn tell_newest(&mut self, from: usize, answer: bool) -> io::Result<()> {
        let others = (1..WINDOW).map(|_| self.anyone());
        let told: Vec<usize> = std::iter::once(from).chain(others).collect();
        self.tell(from, &told, answer)
    }

    fn hear(&mut self, at: usize) -> io::Result<()> {
        let mut bytes = [0; MAX_DATAGRAM];
        while let Ok((length, _)) = self.sockets[at].recv_from(&mut bytes) {
            if let Some(message) = Message::<Load>::open(&bytes[..length], &self.secret) {
                self.echo = message.life;
                if message.answer {
                    self.tell_newest(at, false)?;
                }
            }
        }
        Ok(())
    }

    /// Node `from` tells mosd of these.
    fn tell(&mut self, from: usize, nodes: &[usize], answer: bool) -> io::Result<()> {
        let from = from % self.sockets.len();
        self.sequence += 1;
        let message = Message {
            from: nth(self.first, from),
            to: self.me,
            life: 1,
            echo: self.echo,
            sequence: self.sequence,
            answer,
            note: None,
            items: nodes.iter().map(|node| self.report(*node)).collect(),
        };
        let sent = self.sockets[from].send_to(&message.seal(&self.secret), self.mosd);
        sent.map(drop)
    }

    fn report(&self, node: usize) -> Item<Load> {
        let units = self.started.elapsed().as_millis() as u64 / UNIT;
        let age = (unix::random_u64() % OLDEST).min(units);
        Item {
            node: nth(self.first, node % self.sockets.len()),
            life: 1,
            count: (units - age) as u32 + 1,
            age: (age * UNIT * 16 / 1000) as u16,
            down: false,
            info: Load {
                speed: Load::STANDARD_SPEED,
                cpus: 4,
                load: 100,
                mem_total: 16_000,
                mem_free: 8_000,
                ..Load::default()
            },
        }
    }
}

fn nth(first: Ipv4Addr, at: usize) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(first) + at as u32)
}
