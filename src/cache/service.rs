//! A local process's connection to the cache in mosd.
//!
//! A *claim* tells others to wait for this process rather than repeat its work, and reserves
//! memory. It ends with the connection, and is ignored unless its owner makes progress.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cache::content::{Content, Digest, Kind};
use crate::cache::{KEEPALIVE, STALL_TIMEOUT};
use crate::config::Paths;
use crate::sys::socket;
use crate::wire::client::Client;
use crate::wire::control::{HomeFile, ToMosd};
use crate::wire::frame::{read_frame, to_frame};

/// Looking up this file returns a connection. A mosd without the service reports a miss.
pub(crate) const SERVICE: HomeFile = HomeFile {
    home: Ipv4Addr::UNSPECIFIED,
    name: (0, 0),
    size: 0,
    changed: [0; 2],
};

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// The digest of the start of the attached file. The reply is `Digest`, `Granted` or `Busy`.
    Digest(HomeFile, Kind, u64),
    /// The digest whose computation was last granted.
    Computed(Digest),
    /// Each has a reply: `Found`, `Granted` with an empty file to receive into, `Busy` or `NoRoom`.
    Claim(Vec<Content>),
    /// Claims a file whose digest is unknown. The reply is `Granted` or `Busy`.
    Lock(HomeFile),
    /// Reserves memory for a copy outside the cache. The reply is `Granted` or `NoRoom`.
    Reserve(u64),
    /// Like `Reserve`, but reserves nothing.
    Fits(u64),
    Renew,
    /// Ends all claims.
    Release,
    /// An unverified file with these contents, from memory or disk. The reply is `Found` or `Missing`.
    Find(Digest),
    /// Caches the attached sealed copy, and ends its claim. Only downloads are saved on disk.
    Insert {
        content: Content,
        is_downloaded: bool,
    },
    /// The cached copy with this inode number. The reply is `Entry` or `Missing`.
    Identify(u64),
    /// Records that a node is about to receive these contents. The reply is `Peers`.
    Route(Ipv4Addr, Vec<Digest>),
    /// This node has failed to deliver these contents.
    Forget(Ipv4Addr, Vec<Digest>),
    /// Whichever version is in memory under this name. The reply is `Found` or `Missing`.
    Get(HomeFile),
    /// The user's table of [`renewals`](super::renewals). The reply is `Found` or `Missing`.
    Renewals,
}

/// Append variants only.
#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Found,
    Missing,
    Granted,
    /// Another process has the claim. mosd has already waited a moment, so ask again at once.
    Busy,
    NoRoom,
    Digest(Digest),
    Entry(HomeFile, Kind, Option<Digest>),
    Peers(Vec<Option<Ipv4Addr>>),
}

/// After any failure, requests are discarded and have no reply.
pub(crate) struct Service {
    stream: Option<UnixStream>,
    renewed: Instant,
}

impl Service {
    pub(crate) fn connect() -> Service {
        Service::with_timeout(STALL_TIMEOUT)
    }

    /// `timeout` applies to each reply of mosd.
    pub(super) fn with_timeout(timeout: Duration) -> Service {
        let connect = || {
            let mut client = Client::connect(&Paths::from_env()).ok()?;
            client.set_timeout(Some(timeout)).ok()?;
            client.send(&ToMosd::Contents { file: SERVICE }).ok()?;
            let stream = UnixStream::from(client.recv().ok()?.1?);
            stream.set_read_timeout(Some(timeout)).ok()?;
            stream.set_write_timeout(Some(timeout)).ok()?;
            Some(stream)
        };
        Service {
            stream: connect(),
            renewed: Instant::now(),
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.stream.is_none()
    }

    pub(super) fn send(&mut self, request: &Request, file: Option<&File>) {
        self.with_stream(|stream| send(stream, request, file));
    }

    pub(super) fn reply(&mut self) -> Option<(Reply, Option<File>)> {
        self.with_stream(receive)
    }

    pub(crate) fn ask(&mut self, request: &Request) -> Option<(Reply, Option<File>)> {
        self.send(request, None);
        self.reply()
    }

    /// The digest that mosd remembers for contents of this `name`, or else that from `compute`. The
    /// name must change with the contents. `part` is any file that they come from.
    pub(crate) fn remembered_digest(
        &mut self,
        name: HomeFile,
        part: &File,
        compute: impl FnOnce() -> Option<Digest>,
    ) -> Option<Digest> {
        let len = name.size;
        self.send(&Request::Digest(name, Kind::Program, len), Some(part));
        if let Some((Reply::Digest(digest), _)) = self.reply() {
            return Some(digest);
        }
        let digest = compute();
        self.send(&digest.map_or(Request::Release, Request::Computed), None);
        digest
    }

    /// Caches a sealed file that this node has made.
    pub(crate) fn insert(&mut self, content: Content, file: &File) {
        let request = Request::Insert {
            content,
            is_downloaded: false,
        };
        self.send(&request, Some(file));
    }

    /// Call whenever claimed work has made progress.
    pub(crate) fn renew(&mut self) {
        if self.renewed.elapsed() >= KEEPALIVE {
            self.renewed = Instant::now();
            self.send(&Request::Renew, None);
        }
    }

    fn with_stream<T>(&mut self, call: impl FnOnce(&UnixStream) -> io::Result<T>) -> Option<T> {
        let result = call(self.stream.as_ref()?);
        if let Err(error) = &result {
            log::info!("continuing without the node's cache: {error}");
            self.stream = None;
        }
        result.ok()
    }
}

pub(crate) fn send(
    mut stream: &UnixStream,
    message: &impl Serialize,
    file: Option<&File>,
) -> io::Result<()> {
    let frame = to_frame(message);
    let sent = socket::send_with_fd(stream, &frame, file.map(File::as_fd))?;
    stream.write_all(&frame[sent..])
}

/// Enough for the longest list of files.
pub(crate) const MAX_REQUEST: usize = 256 << 10;

pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<(T, Option<File>)> {
    let mut first = [0];
    let (len, fd) = loop {
        match socket::recv_with_fd(stream, &mut first) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => break result?,
        }
    };
    let message = read_frame(&mut first[..len].chain(stream), MAX_REQUEST)?;
    Ok((message, fd.map(File::from)))
}
