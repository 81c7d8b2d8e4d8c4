//! Programs and libraries that guests of this node map. Their contents come from home once, and the next guests find them here: each in a file
//! in memory that nobody can change any more.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use super::shelf::Shelved;
use super::state::Server;
use crate::sys::backing;
use crate::wire::control::{FromMosd, HomeFile};
use crate::wire::release::Release;

/// They take a part of this node's memory at most, and no more than this.
const PART: u64 = 16;
const MOST: u64 = 1 << 30;

impl Server {
    /// A host asks for the contents of a file.
    pub(super) fn contents(&mut self, token: usize, file: HomeFile) {
        let Some(client) = self.clients.get(&token) else {
            return;
        };
        let (uid, understands) = (client.peer.uid, client.release() == Release::This);
        let found = self.shelf.find(uid, &file, Instant::now());
        let found = found.and_then(|contents| contents.try_clone().ok());
        let found = found.map(OwnedFd::from);
        let fits = file.size <= self.room_on_shelf() / 2;
        if found.is_none() && understands && fits && self.shelf.lacks((uid, file.clone()), token) {
            self.send(token, &FromMosd::Popular { file: file.clone() }, None);
        }
        self.send(token, &FromMosd::Contents { file }, found);
    }

    fn room_on_shelf(&self) -> u64 {
        MOST.min((u64::from(self.meter.memory()) << 20) / PART)
    }

    /// A host has them in its descriptor `fd`.
    pub(super) fn keep(&mut self, token: usize, file: HomeFile, fd: i32) {
        let Some(peer) = self.clients.get(&token).map(|client| client.peer) else {
            return;
        };

        match contents_of(peer.pid, fd) {
            Ok(kept) => {
                let most = self.room_on_shelf();
                self.shelf.keep((peer.uid, file), kept, most);
            }
            Err(error) => log::debug!("contents of a file are not kept: {error}"),
        }
    }
}

/// A file in memory that a local process has, if it is one that never changes.
fn contents_of(pid: i32, fd: i32) -> io::Result<Shelved> {
    let contents = File::open(format!("/proc/{pid}/fd/{fd}"))?;
    if !backing::is_final(&contents) {
        return Err(io::Error::other("the file is not sealed"));
    }
    Ok(Shelved {
        bytes: contents.metadata()?.len(),
        contents,
        used: Instant::now(),
    })
}
