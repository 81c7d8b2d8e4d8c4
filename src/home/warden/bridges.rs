//! Shortcuts of connections whose other end has another home (`wire::bridge`).

use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;

use crate::config::Paths;
use crate::home::warden::bridge::Bridge;
use crate::home::warden::ends;
use crate::home::warden::state::Warden;
use crate::sys::{procfs, tracked};
use crate::wire::bridge::{Invitation, far_number};
use crate::wire::client::Client;
use crate::wire::control::Place;
use crate::wire::frame::write_frame;
use crate::wire::mail::Doorway;
use crate::wire::node::Opening;
use crate::wire::shortcut::{Key, Note, Remark, Says};

impl Warden {
    /// A note of a host of this tree for a process of another home. The answer, if that cannot be reached.
    pub(super) fn pass_across(&mut self, note: &Note) -> Option<Note> {
        let id = (note.from, note.key);
        match (&note.says, self.bridges.get_mut(&id)) {
            (Says::Invites { doorway, fds, .. }, _) => match invite(id, *doorway, fds) {
                Ok(bridge) => drop(self.bridges.insert(id, bridge)),
                Err(error) => log::debug!("no bridge for process {}: {error}", note.from),
            },
            // What is not taken now is said again.
            (Says::Remark(remark), Some(bridge)) => drop(write_frame(&mut bridge.remarks, remark)),
            // The host learns by its handle that it is not known what has become of the other.
            (Says::Remark(_), None) => return note.asks().then(|| note.answered(Remark::Gone)),
        }
        None
    }

    /// All wardens of the user get the connection. It is for the one with the socket.
    pub(super) fn is_invited(&mut self, invitation: &Invitation, other: TcpStream) -> Option<Note> {
        let Invitation { key, doorway, .. } = *invitation;
        let addresses = (invitation.to, invitation.from);
        let away = self.procs.iter();
        let mut away = away.filter(|(_, proc)| matches!(proc.place, Place::Away(_)));
        let (to, (inode, fds)) =
            away.find_map(|(pid, _)| Some((*pid, ends::socket_with(*pid, addresses)?)))?;
        (procfs::status(to).ok()?.uid == invitation.uid).then_some(())?;
        let from = far_number(invitation.to, invitation.from);
        let bridge = Bridge::new(from, || Ok(other)).ok()?;
        self.bridges.insert((to, key), bridge);
        let says = Says::Invites {
            doorway,
            inode,
            fds,
        };
        Some(Note {
            from,
            to,
            key,
            says,
        })
    }

    /// The handle for the host of process `pid`. `about`: as of `wire::ctl::BRIDGE`.
    pub(super) fn handle_of_bridge(&self, pid: i32, about: u64) -> io::Result<OwnedFd> {
        let is_it = |((its, key), _): &(&(i32, Key), _)| *its == pid && key >> 32 == about >> 32;
        let (_, bridge) = self
            .bridges
            .iter()
            .find(is_it)
            .ok_or(io::ErrorKind::NotFound)?;
        bridge.claim(tracked::copy_of_descriptor(pid, about as i32)?)
    }

    /// What has come by a bridge.
    pub(super) fn hear_bridge(&mut self, (to, key): (i32, Key)) -> Vec<Note> {
        let Some(bridge) = self.bridges.get_mut(&(to, key)) else {
            return Vec::new();
        };
        let (from, goes_on) = (bridge.far, bridge.buffer.fill(&mut bridge.remarks));
        let remarks = std::iter::from_fn(|| bridge.buffer.next().ok()?);
        let note = |remark| Note {
            from,
            to,
            key,
            says: Says::Remark(remark),
        };
        let notes = remarks.map(note).collect();
        if !goes_on.unwrap_or(false) {
            self.bridges.remove(&(to, key));
        }
        notes
    }

    /// The tree has ended; other hosts may still have to put home what it has written.
    pub(super) fn await_bridges(&mut self) {
        let all = self.bridges.drain().map(|(_, bridge)| bridge.leave());
        for thread in all.collect::<Vec<_>>() {
            let _ = thread.join();
        }
    }
}

/// Opens one for the socket that process `pid` has by these descriptors.
fn invite((pid, key): (i32, Key), doorway: Doorway, fds: &[i32]) -> io::Result<Bridge> {
    let addresses = fds.first().and_then(|fd| ends::addresses(pid, *fd));
    let (from, to) = addresses.ok_or(io::ErrorKind::NotFound)?;
    let opening = Opening::Bridge(Invitation {
        key,
        doorway,
        from,
        to,
        uid: procfs::status(pid)?.uid,
    });
    Bridge::new(far_number(from, to), move || {
        let mut other = Client::connect(&Paths::from_env())?.connect_node(*to.ip())?;
        write_frame(&mut other, &opening).map(|()| other)
    })
}
