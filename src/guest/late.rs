//! Memory that comes when the guest runs here already, and that which follows a guest that has left.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpStream};

use crate::config::{Named, Paths};
use crate::guest::memory::LateMemory;
use crate::guest::process::Guest;
use crate::image::HomeId;
use crate::image::areas;
use crate::image::fetch::Connect;
use crate::image::pull::{Again, Puller};
use crate::image::ranges::{self, Range};
use crate::migrate::{fault, limit_silence};
use crate::wire::client::Client;
use crate::wire::frame::write_frame;
use crate::wire::node::Opening;

/// What is shown of a guest whose memory is not all there.
const FOLLOWS: &str = "its memory is still being transferred";

impl LateMemory {
    /// Of a guest that has been built.
    pub fn new(puller: Option<Puller>, coming: Vec<Range>) -> LateMemory {
        LateMemory {
            puller,
            coming,
            ..LateMemory::default()
        }
    }
}

/// Has home, which has what it sent, send what is still to come once more.
fn from_home(home: &HomeId) -> Again {
    let home = home.clone();
    Box::new(move |ranges| {
        let client = Client::connect(&Paths::from_env())?;
        let mut conn = client.connect_node(home.node)?;
        limit_silence(&conn)?;
        let (tree, pid) = (home.tree, home.pid);
        write_frame(&mut conn, &Opening::Follow { tree, pid })?;
        write_frame(&mut conn, &ranges)?;
        Ok(conn)
    })
}

/// Has home give contents of files that the guest needs.
fn asks_home(home: &HomeId) -> Connect {
    let mut connect = from_home(home);
    Box::new(move || connect(&[]))
}

/// Whether a connection from there is of the node that calls itself so.
fn is_from(from: IpAddr, node: Ipv4Addr) -> bool {
    let reached = |address: Ipv4Addr| {
        let known = Client::node(&Paths::from_env(), Named::Address(address));
        known.map(|node| node.address)
    };
    match from {
        IpAddr::V4(from) if from != node => {
            let there = reached(from);
            there.is_some() && there == reached(node)
        }
        from => from == node,
    }
}

impl Guest {
    /// From now on memory may come late on the connection by which the guest came `from` another node, and contents of files when they are
    /// needed; it is about to run.
    pub fn open_window(&mut self, conn: TcpStream, from: IpAddr) -> io::Result<()> {
        if let Some(missing) = &mut self.missing {
            missing.start(self.group, asks_home(&self.meta.seat.home))?;
        }
        let late = std::mem::take(&mut self.late.coming);
        let Some(puller) = self.late.puller.as_mut().filter(|_| !late.is_empty()) else {
            return Ok(());
        };
        fault::point("target.late")?;
        let (home, bytes) = (self.meta.seat.home.pid, ranges::total(&late));
        log::info!("process {home} resumed with {bytes} bytes of memory left to transfer");
        let again =
            is_from(from, self.meta.seat.home.node).then(|| from_home(&self.meta.seat.home));
        self.late.window = Some(puller.open(conn, again)?);
        self.tell_window();
        Ok(())
    }

    /// Tells home, and whoever asks here, whether the guest can move on: it cannot as long as memory is to come.
    fn tell_window(&mut self) {
        let why = self.late.window.as_ref().map(|_| FOLLOWS.to_owned());
        self.desk().tell_stays(why);
    }

    /// What lies there is about to be moved, and is watched no longer: the kernel would not see memory as one of which a part only is.
    pub fn unwatch(&self, start: u64, end: u64) -> io::Result<()> {
        let late = self.late.puller.as_ref().map(Puller::watch);
        let remove = |start, end| {
            let mut watches = self.written.as_deref().into_iter().chain(late);
            watches.any(|watch| watch.remove(start, end).is_ok())
        };
        if remove(start, end) {
            return Ok(());
        }
        // Not all of one watch; where nothing is mapped the program's own call fails as well.
        for area in areas::areas(self.guest())? {
            let part = (area.start.max(start), area.end.min(end));
            if part.0 < part.1 {
                remove(part.0, part.1);
            }
        }
        Ok(())
    }

    /// All memory has come: what waited for that goes on.
    pub fn all_is_there(&mut self) -> io::Result<()> {
        fault::point("target.filled")?;
        self.tell_window();
        self.inbox.put_back(&mut self.late.waiting);
        self.notified()?;
        self.obey_postponed()
    }

    /// Waits until all memory has come.
    pub fn await_memory(&mut self) {
        if let Some(window) = self.late.window.take() {
            window.wait();
        }
    }
}
