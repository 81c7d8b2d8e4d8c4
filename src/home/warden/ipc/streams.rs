//! Routes the control messages of direct streams (`mail::flow`): to a host of this job, through
//! mosd to another job, or over a bridge (`wire::bridge`) to another home.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use super::bridge::Bridge;
use super::peers;
use crate::config::Paths;
use crate::home::mover::inject::stubs;
use crate::home::warden::link::{HostId, Mosd};
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::{Fd, Pid};
use crate::sys::{procfs, tracked, unix};
use crate::wire::bridge::{Invitation, far_number, is_far};
use crate::wire::client::Client;
use crate::wire::codec;
use crate::wire::control::ToMosd;
use crate::wire::ctl::ToHost;
use crate::wire::frame::write_frame;
use crate::wire::mail::Doorway;
use crate::wire::node::Opening;
use crate::wire::shortcut::Key;
use crate::wire::shortcut::{Note, Remark, Says};

pub type BridgeId = (Pid, Key);

#[derive(Default)]
pub struct Streams {
    bridges: HashMap<BridgeId, Bridge>,
}

impl Streams {
    pub fn fds(&self) -> impl Iterator<Item = (BridgeId, RawFd)> {
        let all = self.bridges.iter();
        all.map(|(id, bridge)| (*id, bridge.control.as_raw_fd()))
    }

    /// Returns a file that describes both ends of a pipe or socket.
    pub fn describe_ends(pid: Pid, fd: Fd) -> io::Result<OwnedFd> {
        let ends = peers::ends(pid, fd).ok_or(ErrorKind::NotFound)?;
        let mut file = unix::memfd(c"mos-ends")?;
        file.write_all(&codec::encode(&ends))?;
        Ok(file.into())
    }

    /// Returns the handle of the bridge whose key has this upper half.
    pub fn claim_bridge(&self, pid: Pid, upper_key: u64, fd: Fd) -> io::Result<OwnedFd> {
        let mut all = self.bridges.iter();
        let found = all.find(|((owner, key), _)| *owner == pid && key >> 32 == upper_key);
        let (_, bridge) = found.ok_or(ErrorKind::NotFound)?;
        bridge.claim(tracked::copy_of_descriptor(pid.0, fd.0)?)
    }

    /// Routes a note to any process. Returns the message to send to a host of this job, if any.
    pub fn route(&mut self, note: Note, tree: &Tree, mosd: &mut Mosd) -> Option<(HostId, ToHost)> {
        if is_far(note.to) {
            let reply = self.send_over_bridge(&note)?;
            return self.deliver(reply, tree, mosd);
        }
        let alive = procfs::stat(note.to).is_ok_and(|stat| !stat.is_over());
        if !alive && note.asks() {
            return self.route(note.answered(Remark::Gone), tree, mosd);
        }
        if tree.contains(Pid(note.to)) {
            return self.deliver(note, tree, mosd);
        }
        if alive {
            mosd.send(&ToMosd::Note(note));
        }
        None
    }

    /// Like [`Streams::route`], but ignores notes for other jobs.
    pub fn deliver(
        &mut self,
        note: Note,
        tree: &Tree,
        mosd: &mut Mosd,
    ) -> Option<(HostId, ToHost)> {
        match tree.get(Pid(note.to))?.host() {
            Some(host) => Some((host, ToHost::Note(note))),
            // A process at home has no direct streams.
            None if note.asks() && !stubs::is_deputy(note.to).unwrap_or(true) => {
                self.route(note.answered(Remark::LONG_OVER), tree, mosd)
            }
            None => None,
        }
    }

    /// Returns a reply if the peer is unreachable.
    fn send_over_bridge(&mut self, note: &Note) -> Option<Note> {
        let id = (Pid(note.from), note.key);
        match (&note.says, self.bridges.get_mut(&id)) {
            (Says::Invites { doorway, fds, .. }, _) => match invite(id, *doorway, fds) {
                Ok(bridge) => drop(self.bridges.insert(id, bridge)),
                Err(error) => log::debug!(
                    "cannot connect to the peer's warden for process {}: {error}",
                    note.from
                ),
            },
            // The host repeats a message that is dropped.
            (Says::Remark(remark), Some(bridge)) => drop(write_frame(&mut bridge.control, remark)),
            (Says::Remark(_), None) => return note.asks().then(|| note.answered(Remark::Gone)),
        }
        None
    }

    /// Accepts a bridge if this job has the socket. All of the user's wardens are offered it.
    pub fn accept(
        &mut self,
        tree: &Tree,
        invitation: &Invitation,
        peer: TcpStream,
    ) -> Option<Note> {
        let Invitation { key, doorway, .. } = *invitation;
        let addresses = (invitation.to, invitation.from);
        let mut remote = tree.iter().filter(|it| !it.is_home()).map(Process::pid);
        let (Pid(to), (inode, fds)) =
            remote.find_map(|pid| Some((pid, peers::socket_with(pid, addresses)?)))?;
        (procfs::status(to).ok()?.uid == invitation.uid).then_some(())?;
        let from = far_number(invitation.to, invitation.from);
        let bridge = Bridge::new(Pid(from), || Ok(peer)).ok()?;
        self.bridges.insert((Pid(to), key), bridge);
        let says = Says::Invites {
            doorway,
            inode,
            fds: peers::raw_fds(&fds),
        };
        Some(Note {
            from,
            to,
            key,
            says,
        })
    }

    pub fn receive(&mut self, id: BridgeId) -> Vec<Note> {
        let Some(bridge) = self.bridges.get_mut(&id) else {
            return Vec::new();
        };
        let (Pid(to), key) = id;
        let (from, open) = (bridge.peer_id.0, bridge.buffer.fill(&mut bridge.control));
        let remarks = std::iter::from_fn(|| bridge.buffer.next().ok()?);
        let note = |says| Note {
            from,
            to,
            key,
            says,
        };
        let notes = remarks.map(Says::Remark).map(note).collect();
        if !open.unwrap_or(false) {
            self.bridges.remove(&id);
        }
        notes
    }

    /// Waits until other hosts have written back the data that the job has sent.
    pub fn drain(&mut self) {
        let threads = self.bridges.drain().map(|(_, bridge)| bridge.close());
        for thread in threads.collect::<Vec<_>>() {
            let _ = thread.join();
        }
    }
}

/// Opens a bridge for the socket that `pid` has as `fds`.
fn invite((pid, key): BridgeId, doorway: Doorway, fds: &[i32]) -> io::Result<Bridge> {
    let addresses = fds.first().and_then(|fd| peers::addresses(pid, Fd(*fd)));
    let (from, to) = addresses.ok_or(io::ErrorKind::NotFound)?;
    let opening = Opening::Bridge(Invitation {
        key,
        doorway,
        from,
        to,
        uid: procfs::status(pid.0)?.uid,
    });
    Bridge::new(Pid(far_number(from, to)), move || {
        let mut other = Client::connect(&Paths::from_env())?.connect_node(*to.ip())?;
        write_frame(&mut other, &opening).map(|()| other)
    })
}
