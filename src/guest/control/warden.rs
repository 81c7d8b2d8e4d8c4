//! The connection to the warden. The guest can run without it, and it is reopened when lost.

use std::io::{self, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::image::HomeId;
use crate::migrate::source::FRAME_LIMIT;
use crate::sys::ktls;
use crate::sys::poll::Source;
use crate::wire::client::{CONNECT_TIMEOUT, Client};
use crate::wire::connecting::Connecting;
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::ctl_ext::{ToHostExt, greeting};
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::{FrameBuffer, write_frame};
use crate::wire::node::Opening;

const RETRY: Duration = Duration::from_millis(500);

/// How long reconnecting may delay the guest. Behind a firewall, failure takes ten seconds.
const RECONNECT_WAIT: Duration = Duration::from_millis(100);

enum Link {
    None,
    Connecting(Connecting, Source),
    Open(TcpStream, FrameBuffer, Source),
}

pub struct WardenLink {
    link: Link,
    retry_at: Instant,
    is_plain: bool,
    /// What the warden has announced on this connection.
    pub(super) features: Features,
}

impl WardenLink {
    pub fn new() -> WardenLink {
        WardenLink {
            link: Link::None,
            retry_at: Instant::now(),
            is_plain: false,
            features: Features::default(),
        }
    }

    /// Connects synchronously.
    pub fn open(&mut self, client: &Client, home: &HomeId) -> io::Result<()> {
        self.begin(client, home)?;
        self.finish(home, CONNECT_TIMEOUT)
    }

    /// Continues connecting if an attempt is due. Returns whether the connection is new.
    pub fn advance(&mut self, client: &Client, home: &HomeId) -> bool {
        let result = match &self.link {
            Link::None if self.retry_at <= Instant::now() => {
                let begun = self.begin(client, home);
                begun.and_then(|()| self.finish(home, RECONNECT_WAIT))
            }
            Link::Connecting(..) => self.finish(home, Duration::ZERO),
            Link::None | Link::Open(..) => return false,
        };
        match result {
            Ok(()) => true,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => false,
            Err(error) => {
                log::debug!("the warden of {} cannot be reached: {error}", home.pid);
                false
            }
        }
    }

    fn begin(&mut self, client: &Client, home: &HomeId) -> io::Result<()> {
        self.retry_at = Instant::now() + RETRY;
        let connecting = client.begin_to_connect(home.node)?;
        let source = Source::new(&connecting);
        self.link = Link::Connecting(connecting, source);
        Ok(())
    }

    fn finish(&mut self, home: &HomeId, timeout: Duration) -> io::Result<()> {
        let Link::Connecting(connecting, _) = &mut self.link else {
            return Ok(());
        };
        let waited = connecting.wait(timeout);
        if matches!(&waited, Err(error) if error.kind() == io::ErrorKind::TimedOut) {
            return waited.map(drop);
        }
        self.link = Link::None;
        self.retry_at = Instant::now() + RETRY;
        let (mut stream, _) = waited?;
        self.is_plain = !ktls::is_active(&stream);
        write_frame(
            &mut stream,
            &Opening::Ctl {
                tree: home.tree,
                pid: home.pid,
            },
        )?;
        write_frame(&mut stream, &greeting(home.pid, Features::SUPPORTED))?;
        self.features = Features::default();
        // If the warden does not read, reconnect rather than block the guest.
        stream.set_nonblocking(true)?;
        let source = Source::new(&stream);
        self.link = Link::Open(stream, FrameBuffer::new(FRAME_LIMIT), source);
        Ok(())
    }

    /// Whether the last handshake with the home node agreed on no encryption.
    pub fn is_plain(&self) -> bool {
        self.is_plain
    }

    pub fn is_connected(&self) -> bool {
        matches!(self.link, Link::Open(..))
    }

    pub fn source(&self) -> Source {
        match &self.link {
            Link::None => Source::NONE,
            Link::Connecting(_, source) | Link::Open(_, _, source) => *source,
        }
    }

    pub fn retry_in(&self) -> Option<Duration> {
        let left = self.retry_at.saturating_duration_since(Instant::now());
        matches!(self.link, Link::None).then_some(left)
    }

    pub fn send(&mut self, message: &FromHost) {
        self.try_send(message);
    }

    /// Returns false if there is no connection, or the warden has not announced the message's feature.
    pub(super) fn try_send(&mut self, message: &impl Message) -> bool {
        let (Link::Open(stream, ..), Some(frame)) = (&mut self.link, self.features.frame(message))
        else {
            return false;
        };
        stream
            .write_all(&frame)
            .inspect_err(|error| self.lose(error))
            .is_ok()
    }

    /// The base messages that have arrived.
    pub fn receive(&mut self) -> Vec<ToHost> {
        let base = |message| match message {
            Incoming::Base(message) => Some(message),
            Incoming::Extension(_) => None,
        };
        self.receive_all().into_iter().filter_map(base).collect()
    }

    pub(super) fn receive_all(&mut self) -> Vec<Incoming<ToHost, ToHostExt>> {
        let mut messages = Vec::new();
        match self.read(&mut messages) {
            Ok(true) => {}
            Ok(false) => self.lose(&io::ErrorKind::UnexpectedEof.into()),
            Err(error) => self.lose(&error),
        }
        messages
    }

    fn read(&mut self, messages: &mut Vec<Incoming<ToHost, ToHostExt>>) -> io::Result<bool> {
        let Link::Open(stream, buffer, _) = &mut self.link else {
            return Ok(true);
        };
        let open = buffer.fill(stream)?;
        while let Some(frame) = buffer.take()? {
            let message = Incoming::decode(&frame.payload)?;
            if let Incoming::Extension(ToHostExt::Features(features)) = message {
                self.features = features;
            }
            messages.push(message);
        }
        Ok(open)
    }

    fn lose(&mut self, error: &io::Error) {
        log::debug!("the control connection is lost: {error}");
        self.link = Link::None;
        self.retry_at = Instant::now() + RETRY;
    }
}

impl Default for WardenLink {
    fn default() -> WardenLink {
        WardenLink::new()
    }
}
