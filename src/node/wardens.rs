//! Which local client is the warden of which tree.

use std::io;
use std::os::fd::OwnedFd;

use super::incoming::Opener;
use super::state::{LocalClient, Role, Server};
use crate::wire::control::FromMosd;
use crate::wire::node::Opening;
use crate::wire::release::Release;
use crate::wire::shortcut::Note;

impl Server {
    pub(super) fn register_warden(&mut self, token: usize, tree: u64, uid: u32) {
        let role = Role::Warden { tree };
        let other = self
            .clients
            .iter()
            .find(|(other, client)| **other != token && client.role == role);
        match other.map(|(other, client)| (*other, client.peer.uid)) {
            Some((_, owner)) if owner != uid && uid != 0 => {
                self.send(
                    token,
                    &FromMosd::Error(format!("tree {tree:x} belongs to another user")),
                    None,
                );
            }
            // A warden that connects again is faster than the end of its old connection.
            Some((old, _)) => {
                self.drop_client(old);
                self.welcome(token, role);
                self.warden_came();
            }
            None => {
                self.welcome(token, role);
                self.warden_came();
            }
        }
    }

    /// Those of a user that know processes by the same numbers.
    fn wardens_of(&self, uid: u32) -> Vec<usize> {
        let is_one = |client: &LocalClient| {
            let is_alike = client.peer.uid == uid && client.conn.by == Release::This;
            matches!(client.role, Role::Warden { .. }) && is_alike && !client.is_nested()
        };
        let wardens = self.clients.iter().filter(|(_, client)| is_one(client));
        wardens.map(|(token, _)| *token).collect()
    }

    /// Only they can tell which of them has the socket that a bridge is for.
    pub(super) fn pass_bridge(
        &mut self,
        fd: &OwnedFd,
        opening: &Opening,
        uid: u32,
    ) -> io::Result<()> {
        for warden in self.wardens_of(uid) {
            let opening = opening.clone();
            self.send(
                warden,
                &FromMosd::Arrived { opening },
                Some(fd.try_clone()?),
            );
        }
        Ok(())
    }

    /// Gives a note of one warden to the others of its user.
    pub(super) fn pass_note(&mut self, from: usize, uid: u32, note: Note) {
        let wardens = self.wardens_of(uid);
        if wardens.contains(&from) {
            let message = FromMosd::Note(note);
            for warden in wardens.into_iter().filter(|warden| *warden != from) {
                self.send(warden, &message, None);
            }
        }
    }

    /// The warden of `tree`, if it is of the user for whom the other node opened the connection, and of his program's release.
    pub(super) fn warden_for(&self, tree: u64, opener: Opener) -> Option<usize> {
        let (token, client) = self
            .clients
            .iter()
            .find(|(_, client)| client.role == Role::Warden { tree })?;
        let its = Opener {
            uid: client.peer.uid,
            by: client.conn.by,
        };
        (its == opener).then_some(*token)
    }
}
