//! Starts wardens and hosts as children of mosd. The event loop reaps them on SIGCHLD.

use std::io::{self, Seek, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use crate::sys::ids::Pid;
use crate::sys::missing::Device;
use crate::sys::socket::Peer;
use crate::sys::{spawn, unix};
use crate::wire::codec;
use crate::wire::node::Opening;

/// Starts a warden with the process context of `peer`, and returns a connection to it.
/// With `lends_device`, an unprivileged warden also gets `/dev/userfaultfd`.
pub fn warden(peer: Peer, job: &str, lends_device: bool) -> io::Result<OwnedFd> {
    let (ours, theirs) = UnixStream::pair()?;
    let (pid, uid) = (peer.pid.to_string(), peer.uid.to_string());
    let device = (lends_device && peer.uid != 0).then(Device::open).flatten();
    let device = device.map(OwnedFd::from);
    let fds = [theirs.into()].into_iter().chain(device).collect();
    spawn::same_binary("mos-foster", &[&pid, &uid, job], fds)?;
    Ok(ours.into())
}

/// Starts a host. Its fd 3 is the connection, and fd 4 a file with the encoded opening and uid.
pub fn host(connection: OwnedFd, opening: &Opening, uid: u32) -> io::Result<Pid> {
    let mut file = unix::memfd(c"mos-opening")?;
    file.write_all(&codec::encode(&(opening, uid)))?;
    file.rewind()?;
    let host = spawn::same_binary("mos-host", &[], vec![connection, file.into()])?;
    Ok(Pid(host.id() as i32))
}
