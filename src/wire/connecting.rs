//! A connection to another node, while mosd makes it.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use super::client::{CONNECT_TIMEOUT, Client};
use super::control::{FromMosd, ToMosd};
use crate::config::Paths;

/// Has a control connection of its own, so that no message for another one is passed over.
pub struct Connecting(Client);

impl Connecting {
    /// Asks the mosd of `paths`, by `ToMosd::Connect` or its like.
    pub(super) fn begin(paths: &Paths, question: &ToMosd) -> io::Result<Connecting> {
        let mut client = Client::connect(paths)?;
        client.send(question)?;
        Ok(Connecting(client))
    }

    /// Asks the mosd of `paths` for a connection to a mailbox or direct stream on `node`.
    ///
    /// # Errors
    ///
    /// When mosd cannot be asked.
    pub fn to_host(paths: &Paths, node: Ipv4Addr) -> io::Result<Connecting> {
        Connecting::begin(paths, &ToMosd::ConnectToHost { node })
    }

    /// The connection, and whether it is to a distant node.
    ///
    /// # Errors
    ///
    /// mosd's words why that node cannot be reached, or `TimedOut` when that is not known yet: then it can be waited for again.
    pub fn wait(&mut self, patience: Duration) -> io::Result<(TcpStream, bool)> {
        self.0.wait_readable(patience)?;
        match self.0.recv()? {
            (
                FromMosd::Connected {
                    error: None,
                    distant,
                    ..
                },
                Some(fd),
            ) => Ok((TcpStream::from(fd), distant)),
            (
                FromMosd::Connected {
                    error: Some(why), ..
                },
                _,
            ) => Err(why.into()),
            (FromMosd::Error(why), _) => Err(io::Error::other(why)),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "mosd did not connect",
            )),
        }
    }
}

impl Client {
    /// As [`Client::connect_node`], for those who have other things to do meanwhile.
    ///
    /// # Errors
    ///
    /// When mosd cannot be asked.
    pub fn begin_to_connect(&self, node: Ipv4Addr) -> io::Result<Connecting> {
        Connecting::begin(&self.paths, &ToMosd::Connect { id: 0, node })
    }

    pub(super) fn connected(&self, question: &ToMosd) -> io::Result<(TcpStream, bool)> {
        Connecting::begin(&self.paths, question)?.wait(CONNECT_TIMEOUT)
    }
}

impl AsRawFd for Connecting {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
