//! A connection to the job's `mos-software`, and the manifest that it has sent.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::direct::status_of;
use super::manifest::{Gap, Manifest};
use crate::cache::assembly::Part;
use crate::cache::renewals::{ManifestId, Renewals};
use crate::cache::software::{
    Entry, EntryKind, OpenedFile, Request, ServiceFd, Update, Welcome, opening_pid,
};
use crate::cache::{receiver, tally};
use crate::guest::mm::connect_to_warden;
use crate::guest::task::{FileStat, Task};
use crate::migrate::deputy::Meanwhile;
use crate::sys::poll::Interest;
use crate::sys::tcp_counters::TcpCounters;
use crate::wire::codec;
use crate::wire::frame::{LIMIT, read_frame, write_frame};

const MAX_GAPS: usize = 4096;
const MAX_OPENED: usize = 256;
/// A survey that adds this many files has saved requests.
const MIN_USEFUL: usize = 3;

pub struct Session {
    conn: TcpStream,
    welcome: Welcome,
    pub manifest: Manifest,
    /// How often each gap was met.
    gaps: HashMap<Gap, u32>,
    /// The gap for which a survey is being requested.
    asked: Option<Gap>,
    /// The files that were opened without the manifest. The next survey adds them.
    opened: Vec<OpenedFile>,
    /// When [`Session::send`] was last called, and the shortest time that its reply has taken.
    sent: Instant,
    round_trip: Duration,
    /// When the renewal was requested whose reply has yet to be read.
    renewal: Option<Instant>,
    /// The number of changes that have been applied to the manifest.
    changes: u64,
    /// Opened at the first expiry, which a short command never sees.
    shared_renewals: OnceCell<Option<Renewals>>,
    /// The counters of `conn` that the tally has.
    counted: TcpCounters,
}

/// Reads a frame. The host serves its other connections until that begins.
fn receive<T: serde::de::DeserializeOwned>(task: &Task, mut conn: &TcpStream) -> io::Result<T> {
    let source = [(conn.as_raw_fd(), Interest::Read)];
    match task.shared_control().wait(&source, conn.read_timeout()?)?[0] {
        true => read_frame(&mut conn, LIMIT),
        false => Err(io::ErrorKind::TimedOut.into()),
    }
}

impl Session {
    pub fn connect(task: &Task) -> io::Result<Session> {
        let (mut conn, route) = connect_to_warden(task, opening_pid(task.home().pid))?;
        write_frame(&mut conn, &(task.home().node, route))?;
        Ok(Session {
            welcome: receive(task, &conn)?,
            conn,
            manifest: Manifest::default(),
            gaps: HashMap::new(),
            asked: None,
            opened: Vec::new(),
            sent: Instant::now(),
            round_trip: Duration::MAX,
            renewal: None,
            changes: 0,
            shared_renewals: OnceCell::new(),
            counted: TcpCounters::default(),
        })
    }

    /// The path by which the deputy reaches an fd of the service.
    pub fn path_of(&self, fd: ServiceFd) -> Vec<u8> {
        format!("/proc/{}/fd/{}", self.welcome.pid, fd.0).into_bytes()
    }

    /// Such a path, and the inode number behind it.
    pub fn probe(&self) -> (Vec<u8>, u64) {
        (self.path_of(self.welcome.probe.0), self.welcome.probe.1)
    }

    /// Counts a miss. Returns whether to ask for a survey, which gets ever rarer after `min` misses
    /// unless it is useful.
    pub fn is_worth_asking(&mut self, gap: Gap, min: u32) -> bool {
        if self.gaps.len() == MAX_GAPS {
            self.gaps.clear();
        }
        let count = self.gaps.entry(gap.clone()).or_default();
        *count = count.saturating_add(1);
        self.asked = (*count >= min && count.is_power_of_two()).then_some(gap);
        self.asked.is_some()
    }

    pub fn on_open(&mut self, file: OpenedFile) {
        if self.opened.len() < MAX_OPENED && !self.opened.contains(&file) {
            self.opened.push(file);
        }
    }

    /// Asks for the changes, and for a survey of `wanted` unless that is empty.
    pub fn send(&mut self, tid: i32, wanted: &[u8]) -> io::Result<()> {
        self.sent = Instant::now();
        write_frame(&mut self.conn, &Request::new(tid, wanted, &mut self.opened))
    }

    pub fn round_trip(&self) -> Duration {
        self.round_trip
    }

    pub fn is_renewing(&self) -> bool {
        self.renewal.is_some()
    }

    /// When any host of this node has last found that the manifest has no further changes.
    pub fn renewed_on_node(&self, task: &Task) -> Option<Instant> {
        let renewals = self.shared_renewals.get_or_init(|| {
            Renewals::connect(ManifestId {
                home: task.home().node,
                service_pid: self.welcome.pid,
                job_inode: self.welcome.probe.1,
            })
        });
        renewals.as_ref()?.latest(self.changes)
    }

    /// Asks for the changes alone. No renewal may be in progress.
    pub fn begin_renewal(&mut self, tid: i32) -> io::Result<()> {
        self.renewal = Some(Instant::now());
        write_frame(&mut self.conn, &Request::renewal(tid))
    }

    /// Applies the reply to a renewal in progress, and returns when that was requested.
    pub fn end_renewal(&mut self, task: &Task) -> io::Result<Option<Instant>> {
        let requested = self.renewal.take();
        if let Some(requested) = requested {
            self.receive_changes(task, requested)?;
            self.count_traffic();
        }
        Ok(requested)
    }

    /// Returns the rest of the update. Fails if the manifest does not apply to the thread.
    fn receive_changes(&mut self, task: &Task, requested: Instant) -> io::Result<Update> {
        let mut update: Update = receive(task, &self.conn)?;
        log::trace!(
            "update with {} changes, {} packs",
            update.changes.len(),
            update.packs.len()
        );
        if !update.applies {
            return Err(io::Error::other(
                "the process has another view of the files",
            ));
        }
        self.changes += update.changes.len() as u64;
        for change in update.changes.drain(..) {
            self.manifest.apply(change);
        }
        if let Some(Some(renewals)) = self.shared_renewals.get() {
            renewals.publish(self.changes, requested);
        }
        Ok(update)
    }

    fn count_traffic(&mut self) {
        if let Some(now) = TcpCounters::of(&self.conn) {
            tally::add_software(now.since(std::mem::replace(&mut self.counted, now)));
        }
    }

    /// Applies the reply to [`Session::send`], and returns when that arrived.
    pub fn receive_update(&mut self, task: &Task) -> io::Result<Instant> {
        self.end_renewal(task)?;
        let (update, arrived) = (self.receive_changes(task, self.sent)?, Instant::now());
        self.round_trip = self.round_trip.min(arrived - self.sent);
        let (control, mut service, mut files) = (task.shared_control(), None, HashMap::new());
        let poll: receiver::Poll = &|fds, timeout| control.wait(fds, timeout);
        let (home, mut tables, mut parts) = (task.home().node, HashMap::new(), HashMap::new());
        for _ in 0..update.offers {
            // Libraries stay in the node's cache, where `mmap` finds them.
            for (it, copy) in receiver::receive_packs(&self.conn, home, &mut service, poll, &parts)?
            {
                if it.area.path.is_empty() {
                    files.insert(it.content.digest, (Arc::new(copy.file()?), it.content.len));
                }
            }
            for pack in &update.packs {
                if let Some((file, len)) = files.get(&pack.table)
                    && !tables.contains_key(&pack.table)
                {
                    let table = read_table(file, *len)?;
                    parts.extend(pack.contents.zip(shared_parts(&table)));
                    tables.insert(pack.table, table);
                }
            }
        }
        self.count_traffic();
        let entries = tables.values().flatten();
        let added = entries.filter(|it| matches!(it.kind, EntryKind::File(_)));
        if let Some(gap) = self.asked.take().filter(|_| added.count() >= MIN_USEFUL) {
            self.gaps.remove(&gap);
        }
        for pack in update.packs {
            // The node may have had no room.
            let Some(table) = tables.remove(&pack.table) else {
                continue;
            };
            let contents = pack.contents.and_then(|it| files.get(&it));
            for entry in table {
                let contents = contents.map(|it| Arc::clone(&it.0));
                self.manifest.add(entry, contents);
            }
        }
        Ok(arrived)
    }
}

/// The parts of a pack's contents, if all are on shared storage.
fn shared_parts(table: &[Entry]) -> Option<Vec<Part>> {
    let heads = table.iter().filter_map(|entry| match entry.kind {
        EntryKind::File(Some(head)) if head.len > 0 => Some((entry, head)),
        _ => None,
    });
    Option::from_iter(heads.map(|(entry, head)| {
        (head.fd == ServiceFd::NONE && entry.stat.len() == FileStat::LEN).then(|| Part {
            path: OsStr::from_bytes(&entry.path).into(),
            status: status_of(&FileStat::parse(&entry.stat)),
            len: head.len,
        })
    }))
}

fn read_table(file: &File, len: u64) -> io::Result<Vec<Entry>> {
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(codec::decode(&bytes)?)
}
