//! Keeps `mos up` from stopping a job whose input would be lost.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileTypeExt;

use rustix::fs::{OFlags, fcntl_getfl};

use crate::home::checkpoint::saved::job::UNFINISHED;
use crate::home::mover::Saving;
use crate::sys::{procfs, tracked};

/// Fails if a pipe or socket from outside the job has data for the stopped processes `pids`. After
/// other kinds of checkpoint, the caller may pass the same pipe to the restart.
pub(super) fn check(pids: &BTreeSet<i32>, saving: &Saving) -> io::Result<()> {
    if saving.then.exit_status() != Some(UNFINISHED) {
        return Ok(());
    }
    let mut empty = BTreeSet::new();
    for &pid in pids {
        for (fd, name) in procfs::fds(pid)? {
            // Only the checkpoint of a tree has the contents of a FIFO.
            let may_be_fifo = pids.len() == 1 && fd == 0 && name.starts_with('/');
            if !(may_be_fifo || saving.inherited.contains(&name)) || empty.contains(&name) {
                continue;
            }
            match unread_bytes(pid, fd)? {
                None => {}
                Some(0) => drop(empty.insert(name)),
                Some(bytes) => {
                    return Err(io::Error::other(format!(
                        "{bytes} bytes of its input are unread in a pipe or socket (descriptor {fd} of \
                         process {pid}), and would be lost; save it when it has read them"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// `None` unless `fd` reads from a pipe or socket.
fn unread_bytes(pid: i32, fd: i32) -> io::Result<Option<u64>> {
    let file = File::from(tracked::copy_of_descriptor(pid, fd)?);
    let kind = file.metadata()?.file_type();
    let reads = !fcntl_getfl(&file)?.contains(OFlags::WRONLY);
    let is_input = reads && (kind.is_fifo() || kind.is_socket());
    // This fails for a listening socket.
    Ok(is_input.then(|| rustix::io::ioctl_fionread(&file).unwrap_or(0)))
}
