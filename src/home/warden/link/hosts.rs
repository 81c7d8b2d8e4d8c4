//! Control connections from the hosts of remote processes.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::RawFd;

use crate::config::Disabled;
use crate::home::warden::link::read_once;
use crate::sys::ids::Pid;
use crate::sys::outage::TcpInfo;
use crate::sys::poll::{Member, ReadSet};
use crate::sys::tcp_counters::TcpCounters;
use crate::sys::{connections, tracked};
use crate::wire::ctl::FromHost;
use crate::wire::ctl_ext::{FromHostExt, ToHostExt, announced};
use crate::wire::extension::{Features, Incoming, Message};
use crate::wire::frame::FrameBuffer;

/// Identifies a control connection. Never reused by a warden.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct HostId(pub u64);

type Received = Incoming<FromHost, FromHostExt>;

pub struct HostConnection {
    stream: Member<TcpStream>,
    buffer: FrameBuffer,
    pid: Pid,
    /// What the host has announced.
    features: Features,
    /// Frames for the next write.
    unsent: Vec<u8>,
}

impl HostConnection {
    pub fn pid(&self) -> Pid {
        self.pid
    }

    fn enqueue(&mut self, message: &impl Message) {
        self.unsent
            .extend(self.features.frame(message).unwrap_or_default());
    }

    /// The reply shares a write with the next message. The host of a short-lived guest may have
    /// closed already, and a second write would then fail before its last messages are handled.
    fn on_greeting(&mut self, features: Features) {
        self.features = features;
        self.enqueue(&ToHostExt::Features(Features::SUPPORTED));
        let Disabled(bits) = Disabled::current().unwrap_or_default();
        self.enqueue(&ToHostExt::DisabledOptimizations(bits));
    }

    fn decode(&mut self, messages: &mut Vec<Received>) -> io::Result<()> {
        while let Some(frame) = self.buffer.take()? {
            let message = Received::decode(&frame.payload)?;
            if let Incoming::Base(base) = &message {
                if !is_about(base, self.pid) {
                    let why = format!("message about another process: {base:?}");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
                }
                if let Some(features) = announced(base) {
                    self.on_greeting(features);
                    continue;
                }
            }
            messages.push(message);
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct Hosts {
    all: HashMap<HostId, HostConnection>,
    set: ReadSet,
    /// The traffic of the connections that were removed.
    closed: TcpCounters,
}

impl Hosts {
    pub fn add(&mut self, id: HostId, pid: Pid, stream: TcpStream) {
        let stream = match stream
            .set_nonblocking(true)
            .and_then(|()| self.set.add(id.0, stream))
        {
            Ok(stream) => stream,
            Err(error) => return log::warn!("host of {pid}: {error}"),
        };
        let buffer = FrameBuffer::new(1 << 20);
        self.all.insert(
            id,
            HostConnection {
                stream,
                buffer,
                pid,
                features: Features::default(),
                unsent: Vec::new(),
            },
        );
    }

    pub fn contains(&self, id: HostId) -> bool {
        self.all.contains_key(&id)
    }

    pub(crate) fn get(&self, id: HostId) -> Option<&HostConnection> {
        self.all.get(&id)
    }

    pub(crate) fn tcp_info(&self, id: HostId) -> Option<TcpInfo> {
        TcpInfo::of(&self.all.get(&id)?.stream).ok()
    }

    pub(crate) fn supports(&self, id: HostId, feature: Features) -> bool {
        self.all
            .get(&id)
            .is_some_and(|it| it.features.contains(feature))
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub fn remove(&mut self, id: HostId) -> Option<HostConnection> {
        let host = self.all.remove(&id)?;
        self.closed = (self.closed).plus(TcpCounters::of(&*host.stream).unwrap_or_default());
        Some(host)
    }

    /// What all connections have carried, including closed ones.
    pub(crate) fn traffic(&self) -> TcpCounters {
        let open = (self.all.values()).filter_map(|it| TcpCounters::of(&*it.stream));
        open.fold(self.closed, TcpCounters::plus)
    }

    pub(crate) fn fd(&self) -> Option<RawFd> {
        self.set.fd()
    }

    pub(crate) fn readable(&self) -> Vec<HostId> {
        self.set.ready().into_iter().map(HostId).collect()
    }

    /// Returns false if the connection is closed or must be closed. An extension is left out if the
    /// host lacks its feature.
    pub(crate) fn send(&mut self, id: HostId, message: &impl Message) -> bool {
        self.all.entry(id).and_modify(|host| host.enqueue(message));
        self.flush(id)
    }

    /// Sends a pending reply to the greeting. The result is that of [`Hosts::send`].
    pub(crate) fn flush(&mut self, id: HostId) -> bool {
        let Some(HostConnection {
            stream,
            pid,
            unsent,
            ..
        }) = self.all.get_mut(&id)
        else {
            return false;
        };
        stream
            .write_all(&std::mem::take(unsent))
            .inspect_err(|error| log::info!("dropped the connection to the host of {pid}: {error}"))
            .is_ok()
    }

    /// Returns the messages that have arrived, and whether the connection is still usable. Call
    /// [`Hosts::flush`] after handling them.
    pub(crate) fn receive(&mut self, id: HostId) -> (Vec<Received>, bool) {
        let mut messages = Vec::new();
        let Some(host) = self.all.get_mut(&id) else {
            return (messages, false);
        };
        let open = read_once(&mut *host.stream, &mut host.buffer);
        match &open {
            Ok(true) => {}
            // Otherwise the node would keep a port in TIME_WAIT for each former guest.
            Ok(false) => connections::end_at_once(&*host.stream),
            Err(error) => log::debug!("host of {}: {error}", host.pid),
        }
        if let Err(error) = host.decode(&mut messages) {
            log::warn!("host of {}: {error}", host.pid);
            return (messages, false);
        }
        (messages, open.unwrap_or(false))
    }

    pub fn close_all(&mut self) {
        for (_, host) in self.all.drain() {
            connections::end_at_once(&*host.stream);
        }
    }
}

/// An interrupt request names a thread, which may just have exited. All others name the process.
fn is_about(message: &FromHost, pid: Pid) -> bool {
    let named = Pid(message.pid());
    let thread = matches!(message, FromHost::Interrupt { .. });
    named == pid || thread && tracked::tgid(named.0).map_or(true, |tgid| tgid == pid.0)
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener};

    use super::*;
    use crate::wire::ctl::ToHost;
    use crate::wire::ctl_ext::greeting;
    use crate::wire::frame::{LIMIT, write_frame};

    const STOP: ToHost = ToHost::Stop { pid: 7 };

    /// All that a host with these features receives, if the warden sends it one base message.
    fn replies(features: Option<Features>) -> Vec<Incoming<ToHost, ToHostExt>> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut host = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut hosts, id) = (Hosts::default(), HostId(1));
        hosts.add(id, Pid(7), listener.accept().unwrap().0);
        hosts.all[&id].stream.set_nonblocking(false).unwrap();
        if let Some(features) = features {
            write_frame(&mut host, &greeting(7, features)).unwrap();
            assert_eq!(hosts.receive(id), (Vec::new(), true));
        }
        assert!(hosts.send(id, &STOP));
        hosts.all[&id].stream.shutdown(Shutdown::Write).unwrap();
        let mut buffer = FrameBuffer::new(LIMIT);
        while buffer.fill(&mut host).unwrap() {}
        let frames = std::iter::from_fn(|| buffer.take().unwrap());
        frames
            .map(|frame| Incoming::decode(&frame.payload).unwrap())
            .collect()
    }

    #[test]
    fn a_host_receives_only_what_it_has_announced() {
        let stop = || Incoming::Base(STOP);
        let features = || Incoming::Extension(ToHostExt::Features(Features::SUPPORTED));
        let disabled = Incoming::Extension(ToHostExt::DisabledOptimizations(0));
        assert_eq!(replies(None), [stop()]);
        assert_eq!(replies(Some(Features::EXTENSIONS)), [features(), stop()]);
        assert_eq!(
            replies(Some(Features::SUPPORTED)),
            [features(), disabled, stop()]
        );
    }
}
