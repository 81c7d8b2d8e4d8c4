//! Direct reads of a file that both nodes have mounted from the same NFS server.
//!
//! Paths only suggest where to look. The server's address, its file handle and the file's status
//! prove that the file is the one that home has opened.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

use crate::guest::host::lock;
use crate::guest::task::{Current, FileStat, padded};
use crate::sys::abi;
use crate::sys::filesystems::{FileHandle, NfsMount, empty_handle, handle_of, nfs_mounts};
use crate::sys::ids::Fd;
use crate::sys::openers::{own_path, reference};
use crate::wire::channel::{INLINE_IN, Request};

/// Smaller files do not repay the requests that identify them.
const MIN_FILE: u64 = 2 << 20;
/// After this time without an answer from the server, reads go through home again.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a tick of the server's clock, within which a change may keep the change time.
const TICK: Duration = Duration::from_millis(20);
/// A generous bound on the difference between that clock and this node's.
const MAX_SKEW: Duration = Duration::from_secs(3600);

/// The threads that have timed out. While one is blocked, the host starts no others.
static STALLED: Mutex<Vec<JoinHandle<Option<()>>>> = Mutex::new(Vec::new());

fn is_stalled() -> bool {
    let mut threads = lock(&STALLED);
    threads.retain(|thread| !thread.is_finished());
    !threads.is_empty()
}

/// A thread makes all syscalls on the mount, because they can block indefinitely.
pub struct NfsFile {
    requests: Sender<(u64, Vec<u8>)>,
    replies: Receiver<Vec<u8>>,
    thread: Option<JoinHandle<Option<()>>>,
}

impl NfsFile {
    /// The search continues in the background; if it fails, so does the first read.
    pub fn open(current: &mut Current, fd: Fd, version: FileStat) -> io::Result<Option<NfsFile>> {
        if version.size < MIN_FILE || version.ctime[1] == 0 || is_stalled() {
            return Ok(None);
        }
        let local = nfs_mounts(&fs::read("/proc/self/mountinfo").unwrap_or_default());
        if local.is_empty() {
            return Ok(None);
        }
        let path = current.deputy().file_behind(fd.0)?;
        let (paths, devices) =
            candidates(path.as_ref(), version.dev, &home_mounts(current)?, &local);
        if paths.is_empty() {
            return Ok(None);
        }
        let Some(handle) = home_handle(current, fd)? else {
            return Ok(None);
        };
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        if now.saturating_sub(MAX_SKEW).as_secs() < version.ctime[0] {
            std::thread::sleep(TICK);
        }
        // Home's dirty pages must reach the server. Each later `fstat` flushes them too.
        if current.try_home(abi::SYS_FDATASYNC, [fd.arg()])? != 0 {
            return Ok(None);
        }
        let ((requests, inbox), (outbox, replies)) =
            (mpsc::channel::<(u64, Vec<u8>)>(), mpsc::channel());
        let serve = move || {
            let file = paths
                .iter()
                .find_map(|path| open_same(path, &devices, &handle, &version))?;
            inbox.into_iter().try_for_each(|(offset, mut data)| {
                file.read_exact_at(&mut data, offset).ok()?;
                outbox.send(data).ok()
            })
        };
        let thread = std::thread::Builder::new()
            .name("nfs".to_owned())
            .spawn(serve);
        Ok(thread.ok().map(|thread| NfsFile {
            requests,
            replies,
            thread: Some(thread),
        }))
    }

    /// Reads `len` bytes into `data`. After a failure, the file must not be used again.
    pub fn read(&mut self, offset: u64, len: usize, data: &mut Vec<u8>) -> bool {
        data.resize(len, 0);
        if self.requests.send((offset, std::mem::take(data))).is_err() {
            return false;
        }
        let reply = self.replies.recv_timeout(TIMEOUT);
        if reply == Err(mpsc::RecvTimeoutError::Timeout) {
            lock(&STALLED).extend(self.thread.take());
        }
        reply.map(|filled| *data = filled).is_ok()
    }
}

fn home_mounts(current: &mut Current) -> io::Result<Vec<NfsMount>> {
    let table = current.deputy().read_file(c"/proc/thread-self/mountinfo")?;
    Ok(nfs_mounts(&table.unwrap_or_default()))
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

/// Where this node may have the file that home has at `path` on `device`, and the local devices of
/// its server.
fn candidates(
    path: &Path,
    device: u64,
    home: &[NfsMount],
    local: &[NfsMount],
) -> (Vec<PathBuf>, Vec<u64>) {
    let (mut paths, mut devices) = (Vec::new(), Vec::new());
    for there in home.iter().filter(|it| it.device == device) {
        let Ok(exported) = path
            .strip_prefix(&there.point)
            .map(|rest| there.export.join(rest))
        else {
            continue;
        };
        for here in local.iter().filter(|it| it.server == there.server) {
            paths.extend(
                exported
                    .strip_prefix(&here.export)
                    .map(|rest| here.point.join(rest)),
            );
            devices.push(here.device);
        }
    }
    (paths, devices)
}

fn open_same(
    path: &Path,
    devices: &[u64],
    handle: &FileHandle,
    version: &FileStat,
) -> Option<File> {
    let found = reference(path).ok()?;
    let status = found.metadata().ok()?;
    if !status.is_file() || !devices.contains(&status.dev()) || handle_of(&found)? != *handle {
        return None;
    }
    let file = File::open(own_path(&found)).ok()?;
    // This also discards pages that this node has cached of an older version.
    let flags = rustix::fs::AtFlags::EMPTY_PATH | rustix::fs::AtFlags::STATX_FORCE_SYNC;
    let status = rustix::fs::statx(&file, "", flags, rustix::fs::StatxFlags::BASIC_STATS).ok()?;
    let ctime = [
        status.stx_ctime.tv_sec as u64,
        status.stx_ctime.tv_nsec.into(),
    ];
    ((status.stx_size, ctime) == (version.size, version.ctime)).then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_sought_only_in_mounts_of_its_server() {
        let home = nfs_mounts(
            b"1 0 0:40 / /home rw shared:1 - nfs4 a:/srv/home rw,clientaddr=10.0.0.9,addr=10.0.0.1",
        );
        let local = nfs_mounts(
            b"1 0 0:50 / /home rw - nfs4 a:/srv/home rw,addr=10.0.0.2\n\
              2 0 0:51 / /all\\040files rw - nfs b:/srv rw,addr=10.0.0.1\n\
              3 0 0:52 / /fake rw - fuse a:/srv rw,addr=10.0.0.1",
        );
        let find = |device| candidates("/home/u/data".as_ref(), device, &home, &local);
        assert_eq!(
            find(40),
            (vec![PathBuf::from("/all files/home/u/data")], vec![51])
        );
        assert!(find(41).0.is_empty());
    }
}
