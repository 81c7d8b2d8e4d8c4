//! The threads that move and encrypt the data of links, while the server's own does everything else.
//!
//! A link stays on one thread. Threads are started as links need them, at most one for each CPU.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use mio::{Events, Poll, Registry, Token, Waker};

use crate::link::carrier::Identity;
use crate::link::mux::{Arrival, Link};
use crate::link::poller::{self, Key};

/// Each relays several Gbit/s.
const MAX_THREADS: usize = 16;
/// With more than this, the threads wait for the server.
const MAX_ARRIVALS: usize = 1024;

/// The server's reference to a link, which ends with it.
pub struct SharedLink {
    /// The same at both ends.
    pub id: u64,
    /// The peer's address in this node's map.
    pub node: Ipv4Addr,
    pub remote: Identity,
    pub key: Key,
    link: Arc<Mutex<Link>>,
    thread: Arc<Thread>,
}

impl SharedLink {
    /// Waits for the end of the link's turn.
    pub fn state(&self) -> MutexGuard<'_, Link> {
        lock(&self.link)
    }

    /// Changes the link, which then gets a turn. Its fds must be added to the given registry.
    pub fn update<T>(&self, change: impl FnOnce(&mut Link, &Registry) -> T) -> T {
        let mut link = self.state();
        // The thread must know the link before its first event.
        let _ = (self.thread.updates).send((self.key, Arc::downgrade(&self.link)));
        let result = change(&mut link, &self.thread.registry);
        drop(link);
        let _ = self.thread.waker.wake();
        result
    }
}

fn lock(link: &Mutex<Link>) -> MutexGuard<'_, Link> {
    link.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Thread {
    registry: Registry,
    waker: Waker,
    updates: Sender<(Key, Weak<Mutex<Link>>)>,
}

#[derive(Clone)]
struct ToServer {
    arrivals: SyncSender<(Key, Arrival)>,
    waker: Arc<Waker>,
}

pub struct Threads {
    started: Vec<Arc<Thread>>,
    limit: usize,
    to_server: ToServer,
    arrivals: Receiver<(Key, Arrival)>,
}

impl Threads {
    /// `waker` is signalled after each arrival.
    pub fn new(cpus: usize, waker: Waker) -> Threads {
        let (sender, arrivals) = mpsc::sync_channel(MAX_ARRIVALS);
        Threads {
            started: Vec::new(),
            limit: cpus.clamp(1, MAX_THREADS),
            to_server: ToServer {
                arrivals: sender,
                waker: Arc::new(waker),
            },
            arrivals,
        }
    }

    pub fn add(
        &mut self,
        (key, id): (Key, u64),
        (node, remote): (Ipv4Addr, Identity),
        is_creator: bool,
    ) -> io::Result<SharedLink> {
        Ok(SharedLink {
            id,
            node,
            remote,
            key,
            link: Arc::new(Mutex::new(Link::new(key, is_creator))),
            thread: self.choose()?,
        })
    }

    /// A thread without links, or else the one with the fewest. Each link has a reference to it.
    fn choose(&mut self) -> io::Result<Arc<Thread>> {
        let best = self.started.iter().min_by_key(|it| Arc::strong_count(it));
        match (best.map(Arc::strong_count), best.cloned()) {
            (Some(1), Some(idle)) => Ok(idle),
            (_, Some(best)) if self.started.len() == self.limit => Ok(best),
            (_, best) => self.start().or_else(|error| best.ok_or(error)),
        }
    }

    fn start(&mut self) -> io::Result<Arc<Thread>> {
        let (poll, (sender, updates)) = (Poll::new()?, mpsc::channel());
        let thread = Arc::new(Thread {
            registry: poll.registry().try_clone()?,
            waker: Waker::new(poll.registry(), Token(0))?,
            updates: sender,
        });
        let to_server = self.to_server.clone();
        std::thread::Builder::new().spawn(move || relay(poll, &updates, &to_server))?;
        self.started.push(Arc::clone(&thread));
        Ok(thread)
    }

    /// What has arrived so far, in order.
    pub fn take_arrivals(&self) -> Vec<(Key, Arrival)> {
        self.arrivals.try_iter().take(MAX_ARRIVALS).collect()
    }
}

fn relay(mut poll: Poll, updates: &Receiver<(Key, Weak<Mutex<Link>>)>, to_server: &ToServer) {
    let mut links = BTreeMap::<Key, Weak<Mutex<Link>>>::new();
    let (mut events, mut active) = (Events::with_capacity(256), BTreeSet::new());
    loop {
        match poll.poll(&mut events, active.first().map(|_| Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            result => result.expect("epoll_wait has valid arguments"),
        }
        for (key, link) in updates.try_iter() {
            if links.insert(key, link).is_none() {
                links.retain(|_, it| it.strong_count() > 0);
            }
            active.insert(key);
        }
        let find = |key| links.get(&key).and_then(Weak::upgrade);
        for event in &events {
            let (key, id) = poller::owner(event);
            if let Some(link) = find(key) {
                lock(&link).on_event(id, event);
                active.insert(key);
            }
        }
        active.retain(|&key| find(key).is_some_and(|link| turn(key, &link, to_server)));
    }
}

/// Does a bounded amount of a link's work, and returns whether it has more.
fn turn(key: Key, link: &Mutex<Link>, to_server: &ToServer) -> bool {
    let mut may_read = true;
    loop {
        let mut link = lock(link);
        let Some(arrival) = link.receive(&mut may_read).or_else(|| link.transfer()) else {
            return link.has_work();
        };
        // The server may be waiting for this link, and so not take arrivals.
        drop(link);
        let _ = to_server.arrivals.send((key, arrival));
        let _ = to_server.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_spread_over_a_bounded_number_of_threads() {
        let (poll, address) = (Poll::new().unwrap(), Ipv4Addr::LOCALHOST);
        let instance = 0;
        let peer = (address, Identity { address, instance });
        let mut threads = Threads::new(4, Waker::new(poll.registry(), Token(0)).unwrap());
        for key in 1..4 {
            drop(threads.add((key, 0), peer, true).unwrap());
        }
        assert_eq!(threads.started.len(), 1);
        let links = Vec::from_iter((1..=128).map(|key| threads.add((key, 0), peer, true).unwrap()));
        let count = |thread| {
            links
                .iter()
                .filter(|it| Arc::ptr_eq(&it.thread, thread))
                .count()
        };
        assert_eq!(Vec::from_iter(threads.started.iter().map(count)), [32; 4]);
    }
}
