//! Proves that a local file is the one that home has open, so that home need not read it.
//!
//! An equal server, file handle and status show that it is the same file. They do not show that this
//! node sees home's writes, which depends on the type of the filesystem.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use crate::guest::task::{Current, FileStat, padded};
use crate::sys::abi;
use crate::sys::filesystems::{FileHandle, empty_handle};
use crate::sys::ids::Fd;
use crate::sys::mount_table::MountEntry;
use crate::wire::channel::{INLINE_IN, Request};

/// Smaller files do not repay the requests for a proof.
const MIN_FILE: u64 = 2 << 20;
/// Longer than a tick of the server's clock, within which a change may keep the change time.
const TICK: Duration = Duration::from_millis(20);
/// A generous bound on the difference between that clock and this node's.
const MAX_SKEW_S: u64 = 3600;

/// How a filesystem shows one client what another has written.
#[derive(PartialEq)]
enum Coherence {
    /// A `stat` at home flushes its writes, and a new change time discards the cache of others.
    ChangeTime,
    /// A lock manager makes each read return the latest data.
    Locks,
}

fn coherence(mount: &MountEntry) -> Option<Coherence> {
    match &*mount.kind {
        "nfs" | "nfs4" => Some(Coherence::ChangeTime),
        "lustre" | "gpfs" => Some(Coherence::Locks),
        _ => None,
    }
}

fn is_recent(version: &FileStat) -> bool {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now.saturating_sub(MAX_SKEW_S) < version.ctime[0]
}

/// Requires that the next write gives the file another change time.
pub fn may_prove(mount: &MountEntry, version: &FileStat) -> bool {
    let has_fraction = version.ctime[1] != 0;
    version.size >= MIN_FILE
        && match coherence(mount) {
            Some(Coherence::ChangeTime) => has_fraction,
            Some(Coherence::Locks) => has_fraction || !is_recent(version),
            None => false,
        }
}

/// Brings the server up to date with home. Returns the handle that the local file must have.
pub fn prepare(
    current: &mut Current,
    fd: Fd,
    mount: Option<&MountEntry>,
    version: &FileStat,
) -> io::Result<Option<FileHandle>> {
    let Some(mount) = mount.filter(|it| may_prove(it, version)) else {
        return Ok(None);
    };
    if is_recent(version) {
        std::thread::sleep(TICK);
    }
    if coherence(mount) == Some(Coherence::ChangeTime)
        && current.try_home(abi::SYS_FDATASYNC, [fd.arg()])? != 0
    {
        return Ok(None);
    }
    home_handle(current, fd)
}

fn home_handle(current: &mut Current, fd: Fd) -> io::Result<Option<FileHandle>> {
    // The handle is followed by an empty path and room for the mount ID.
    let input = [&empty_handle()[..], &[0; 8]].concat();
    let (handle, len) = (
        current.deputy().base + INLINE_IN,
        size_of::<FileHandle>() as u64,
    );
    let request = Request {
        nr: abi::SYS_NAME_TO_HANDLE_AT,
        args: padded([
            fd.arg(),
            handle + len,
            handle,
            handle + len + 4,
            abi::AT_EMPTY_PATH,
        ]),
        in_len: input.len() as u64,
        out_ptr: handle,
        out_fixed: len,
        ..Request::default()
    };
    let (result, output) = current.deputy().rpc(&request, &input)?;
    Ok(output.try_into().ok().filter(|_| result == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::mount_table;

    #[test]
    fn a_proof_needs_a_coherent_filesystem_and_a_reliable_change_time() {
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let results = ["nfs4", "lustre", "gpfs", "beegfs", "fuse.nfs4"].map(|kind| {
            let mounts = mount_table::parse(format!("1 0 0:9 / /a rw - {kind} b:/ rw").as_bytes());
            [[now, 1], [now, 0], [1, 0]].map(|ctime| {
                let version = FileStat {
                    size: MIN_FILE,
                    ctime,
                    ..FileStat::parse(&[0; FileStat::LEN])
                };
                u8::from(may_prove(&mounts[0], &version))
            })
        });
        assert_eq!(results, [[1, 0, 0], [1, 0, 1], [1, 0, 1], [0; 3], [0; 3]]);
    }
}
