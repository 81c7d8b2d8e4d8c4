//! Sends file requests and matches them with their replies, which arrive in the same order.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};

use fuser::Errno;

use super::Result;
use crate::mrc::lock;
use crate::mrc::mux::{Channel, Sender};
use crate::mrc::protocol::{Attr, Reply, Request};
use crate::wire::codec;

/// A reply that may not have arrived yet. Dropping it discards the reply.
#[derive(Clone, Default)]
pub struct Pending(Arc<OnceLock<Reply>>);

impl Pending {
    pub fn has_arrived(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn wait(&self) -> Result<&Reply> {
        match self.0.wait() {
            Reply::Failed(errno) => Err(Errno::from_i32(*errno)),
            reply => Ok(reply),
        }
    }

    pub fn done(&self) -> Result<()> {
        self.wait().map(drop)
    }

    pub fn attr(&self) -> Result<Attr> {
        match self.wait()? {
            Reply::Attr(attr) => Ok(*attr),
            _ => Err(Errno::EIO),
        }
    }

    pub fn data(&self) -> Result<&[u8]> {
        match self.wait()? {
            Reply::Data(data) => Ok(data),
            Reply::Opened(opened) => Ok(&opened.head),
            _ => Err(Errno::EIO),
        }
    }

    pub fn listing(&self) -> Result<&[(std::ffi::OsString, Attr)]> {
        match self.wait()? {
            Reply::Listing(listing) => Ok(listing),
            _ => Err(Errno::EIO),
        }
    }

    fn complete(&self, reply: Reply) {
        self.0.get_or_init(|| reply);
    }
}

/// Shared by all exports.
pub struct Connection {
    /// Locked first, to keep `waiting` in the order of sending.
    sender: Mutex<Sender>,
    /// `None` once the connection is lost.
    waiting: Mutex<Option<VecDeque<Pending>>>,
}

impl Connection {
    pub fn new(sender: Sender) -> Connection {
        Connection {
            sender: Mutex::new(sender),
            waiting: Mutex::new(Some(VecDeque::new())),
        }
    }

    pub fn deliver(&self, reply: &[u8]) {
        let pending = lock(&self.waiting).as_mut().and_then(VecDeque::pop_front);
        if let Some(pending) = pending {
            pending.complete(codec::decode(reply).unwrap_or(Reply::Failed(libc::EIO)));
        }
    }

    /// Fails all present and future requests.
    pub fn close(&self) {
        for pending in lock(&self.waiting).take().unwrap_or_default() {
            pending.complete(Reply::Failed(libc::EIO));
        }
    }
}

/// The server of one export.
#[derive(Clone)]
pub struct Remote {
    pub connection: Arc<Connection>,
    pub export: usize,
}

impl Remote {
    pub fn send(&self, request: Request) -> Pending {
        let packet = codec::encode(&(self.export, request));
        let pending = Pending::default();
        let sender = lock(&self.connection.sender);
        match &mut *lock(&self.connection.waiting) {
            Some(waiting) => waiting.push_back(pending.clone()),
            None => pending.complete(Reply::Failed(libc::EIO)),
        }
        if !pending.has_arrived() && sender.send(Channel::Files, &packet).is_err() {
            self.connection.close();
        }
        pending
    }
}
