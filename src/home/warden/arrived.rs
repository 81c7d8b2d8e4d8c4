//! Connections of other nodes that mosd hands to the warden.

use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;

use crate::home::mover::Job;
use crate::home::warden::state::Warden;
use crate::wire::control::Place;
use crate::wire::node::Opening;

impl Warden {
    pub(super) fn arrived(&mut self, opening: &Opening, fd: OwnedFd) {
        match *opening {
            Opening::Ctl { pid, .. } => self.add_ctl(pid, TcpStream::from(fd)),
            Opening::Return { pid, .. } | Opening::Evacuated { pid, .. } => {
                self.coming_home(pid, fd)
            }
            Opening::Follow { pid, .. } => self.memory_follows(pid, TcpStream::from(fd)),
            Opening::Letters { pid, stream, from } => {
                self.add_letter(pid, (stream, from), TcpStream::from(fd));
            }
            Opening::Bridge(invitation) => {
                if let Some(note) = self.is_invited(&invitation, TcpStream::from(fd)) {
                    self.take_note(note);
                }
            }
            Opening::Migrate(_)
            | Opening::Ask
            | Opening::Batch
            | Opening::Queue(_)
            | Opening::Configure { .. } => {}
        }
    }

    /// The node that has a process lacks memory of it that home still has. One that has not told yet that it has it asks another time.
    fn memory_follows(&mut self, pid: i32, conn: TcpStream) {
        let place = self.procs.get(&pid).map(|proc| proc.place);
        let asks = match conn.peer_addr() {
            Ok(SocketAddr::V4(asks)) => Some(*asks.ip()),
            _ => None,
        };
        let is_there = |node| asks.is_some_and(|asks| self.is_same(asks, node));
        match place {
            Some(Place::Away(node)) if is_there(node) => {
                let job = Job::Follow { pid };
                if let Err(error) = self.start_mover(pid, &job, None, Some(conn.into())) {
                    log::warn!("process {pid}: cannot start post-copy: {error}");
                }
            }
            _ => log::info!("process {pid} is not on the node that requested its memory"),
        }
    }
}
