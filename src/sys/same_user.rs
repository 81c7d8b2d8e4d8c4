//! Checks the other end of a UNIX domain socket. Any user can bind an abstract address, or connect to it.

use std::io;
use std::os::unix::net::{SocketAddr, UnixStream};

use super::{process, socket};

/// Whether the other end has this process's user and group.
pub(crate) fn is_peer_of(stream: &UnixStream) -> bool {
    socket::peer(stream).is_ok_and(|it| (it.uid, it.gid) == (process::uid(), process::gid()))
}

/// Connects to a process of this user. Neither that nor the socket blocks.
pub(crate) fn connect(address: &SocketAddr) -> io::Result<UnixStream> {
    let stream = UnixStream::from(mio::net::UnixStream::connect_addr(address)?);
    match is_peer_of(&stream) {
        true => Ok(stream),
        false => Err(io::ErrorKind::PermissionDenied.into()),
    }
}
