//! Control connections from the hosts of remote processes.

use std::collections::HashMap;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};

use crate::home::warden::link::read_once;
use crate::sys::ids::Pid;
use crate::sys::{connections, tracked};
use crate::wire::ctl::{FromHost, ToHost};
use crate::wire::frame::{FrameBuffer, write_frame};

/// Identifies a control connection. Never reused by a warden.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct HostId(pub u64);

pub struct HostConnection {
    stream: TcpStream,
    buffer: FrameBuffer,
    pid: Pid,
}

impl HostConnection {
    pub fn pid(&self) -> Pid {
        self.pid
    }
}

#[derive(Default)]
pub struct Hosts(HashMap<HostId, HostConnection>);

impl Hosts {
    pub fn add(&mut self, id: HostId, pid: Pid, stream: TcpStream) {
        if let Err(error) = stream.set_nonblocking(true) {
            return log::warn!("host of {pid}: {error}");
        }
        let buffer = FrameBuffer::new(1 << 20);
        self.0.insert(
            id,
            HostConnection {
                stream,
                buffer,
                pid,
            },
        );
    }

    pub fn contains(&self, id: HostId) -> bool {
        self.0.contains_key(&id)
    }

    pub fn remove(&mut self, id: HostId) -> Option<HostConnection> {
        self.0.remove(&id)
    }

    pub fn fds(&self) -> impl Iterator<Item = (HostId, RawFd)> {
        self.0
            .iter()
            .map(|(id, host)| (*id, host.stream.as_raw_fd()))
    }

    /// Returns false if the connection is closed or must be closed.
    pub fn send(&mut self, id: HostId, message: &ToHost) -> bool {
        let Some(HostConnection { stream, pid, .. }) = self.0.get_mut(&id) else {
            return false;
        };
        write_frame(stream, message)
            .inspect_err(|error| log::info!("dropped the connection to the host of {pid}: {error}"))
            .is_ok()
    }

    /// Returns the messages that have arrived, and whether the connection is still usable.
    pub fn receive(&mut self, id: HostId) -> (Vec<FromHost>, bool) {
        let mut messages = Vec::new();
        let Some(HostConnection {
            stream,
            buffer,
            pid,
        }) = self.0.get_mut(&id)
        else {
            return (messages, false);
        };
        let open = read_once(stream, buffer);
        match &open {
            Ok(true) => {}
            // Otherwise the node would keep a port in TIME_WAIT for each former guest.
            Ok(false) => connections::end_at_once(&*stream),
            Err(error) => log::debug!("host of {pid}: {error}"),
        }
        loop {
            match buffer.next::<FromHost>() {
                Ok(Some(message)) if is_about(&message, *pid) => messages.push(message),
                Ok(None) => return (messages, open.unwrap_or(false)),
                Ok(Some(other)) => {
                    log::warn!("the host of {pid} sent a message about another process: {other:?}");
                    return (messages, false);
                }
                Err(error) => {
                    log::warn!("host of {pid}: {error}");
                    return (messages, false);
                }
            }
        }
    }

    pub fn close_all(&mut self) {
        for (_, host) in self.0.drain() {
            connections::end_at_once(&host.stream);
        }
    }
}

/// An interrupt request names a thread, which may just have exited. All others name the process.
fn is_about(message: &FromHost, pid: Pid) -> bool {
    let named = Pid(message.pid());
    let thread = matches!(message, FromHost::Interrupt { .. });
    named == pid || thread && tracked::tgid(named.0).map_or(true, |tgid| tgid == pid.0)
}
