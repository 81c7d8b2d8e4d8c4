//! Local programs of other releases. After an upgrade the wardens and hosts of the release before run on, and keep their processes: these are
//! listed, obey, and come home, and move among nodes where that release still is.

use std::io;

use super::state::Server;
use crate::wire::codec;
use crate::wire::control::{FromMosd, ProcInfo, ToMosd, Weighed};
use crate::wire::node::VERSION;
use crate::wire::release::{Release, SILENT, Unlike};

impl Server {
    /// Learns from a client's first message of which release its program is; true if that message said nothing else.
    ///
    /// # Errors
    ///
    /// When it is not understood here, which it is told.
    pub(super) fn greeted(&mut self, token: usize, first: &[u8]) -> io::Result<bool> {
        let (theirs, only) = match codec::decode(first) {
            Ok(ToMosd::Speaks { version }) => (version, true),
            _ => (SILENT, false),
        };
        let Some(client) = self.clients.get_mut(&token) else {
            return Ok(only);
        };
        if let Some(by) = Release::of(theirs) {
            client.conn.by = by;
            return Ok(only);
        }
        let ours = VERSION;
        let why = Unlike { ours, theirs }.to_string();
        // Wardens and hosts try again and again.
        if self.unlike.insert(client.peer.pid) {
            log::warn!(
                "rejected process {}: {why}; its programs keep running",
                client.peer.pid
            );
        }
        let what = format!("{why}: restart mosd after an upgrade");
        self.send(token, &FromMosd::Error(what), None);
        Err(io::Error::other(why))
    }

    fn is_former(&self, owner: usize) -> bool {
        let client = self.clients.get(&owner);
        client.is_some_and(|client| client.conn.by != Release::This)
    }

    /// Says of an earlier release's processes why they stay.
    pub(super) fn mark_former(&self, owner: usize, procs: &mut [ProcInfo]) {
        if self.is_former(owner) {
            let why = "started by an earlier version of mos";
            for info in procs {
                info.stays.get_or_insert_with(|| why.into());
            }
        }
    }

    /// An earlier release's processes move by order only: most nodes would refuse them.
    pub(super) fn hold_former(&self, owner: usize, procs: &mut [Weighed]) {
        if self.is_former(owner) {
            procs.iter_mut().for_each(|weighed| weighed.movable = false);
        }
    }
}
