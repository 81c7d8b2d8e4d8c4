//! A copy of mosrun from before it joined a tree, for when a pid proves unavailable afterwards.
//!
//! A pid cannot be reserved, and a process cannot remove its seccomp filter to get another warden.
//! The standby creates the pid namespace instead. Its processes are children of mosrun, which
//! waits for them as if it had created them.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use super::apart::{self, Parent};
use super::attend::Attendant;
use crate::home::checkpoint::saved::tree::Tree;
use crate::sys::{numbers, process, unix};
use crate::wire::frame::{read_frame, write_frame};

/// The pid of the new child of mosrun, or why there is none.
type Reply = Result<i32, String>;

/// The process exits when this is dropped.
pub(super) struct Standby {
    pid: i32,
    stream: UnixStream,
}

impl Standby {
    /// Forks a process that has `restart` run in a new pid namespace if it is activated.
    pub fn fork(tree: &Tree, restart: impl FnOnce() -> io::Result<i32>) -> io::Result<Standby> {
        let beyond = tree.opened_at(tree.opened.len());
        let above = |end: UnixStream| numbers::above(&end, beyond).map(UnixStream::from);
        let (ours, theirs) = UnixStream::pair()?;
        let (mut ours, theirs) = (Some(above(ours)?), above(theirs)?);
        let pid = process::fork(|| {
            ours = None;
            i32::from(serve(theirs, tree, restart).is_err())
        })?;
        let stream = ours.expect("only the child closes it");
        Ok(Standby { pid, stream })
    }

    /// Has the effect of [`apart::start`].
    pub fn activate(mut self, tree: &Tree) -> io::Result<Attendant> {
        self.stream.write_all(&[0])?;
        let reply: Reply = read_frame(&mut self.stream, 1 << 16)?;
        apart::attendant(tree, reply.map_err(io::Error::other)?)
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        // Closing is not enough: the recreated processes have inherited the socket.
        let _ = self.stream.shutdown(Shutdown::Both);
        let _ = unix::reap(self.pid, true);
    }
}

fn serve(
    mut stream: UnixStream,
    tree: &Tree,
    restart: impl FnOnce() -> io::Result<i32>,
) -> io::Result<()> {
    stream.read_exact(&mut [0])?;
    match apart::spawn(tree, Parent::CallersParent, restart) {
        Ok((child, _until_then)) => {
            write_frame(&mut stream, &Reply::Ok(child))?;
            stream.read_to_end(&mut Vec::new()).map(drop)
        }
        Err(error) => write_frame(&mut stream, &Reply::Err(error.to_string())),
    }
}
