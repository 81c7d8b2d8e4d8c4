//! Reads a file through this node's own mount of shared storage.
//!
//! Any syscall on such a mount can block for good, so a thread makes them all. That thread has an fd
//! table of its own, and keeps no connection open if it outlasts its process.

use std::fs::{File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statx};

use crate::sys::filesystems::{self, Filesystem};

/// After this time without a result, the caller turns to home.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The threads that have timed out. While one is blocked, the process starts no others.
static STALLED: Mutex<Vec<Weak<()>>> = Mutex::new(Vec::new());

fn stalled() -> MutexGuard<'static, Vec<Weak<()>>> {
    let mut threads = STALLED.lock().unwrap_or_else(PoisonError::into_inner);
    threads.retain(|it| it.strong_count() > 0);
    threads
}

/// What a local file must share with one at home before anything that depends on its contents leaves
/// this node. A user could otherwise examine files that they cannot reach from home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status {
    pub size: u64,
    pub mtime: [u64; 2],
    pub ctime: [u64; 2],
}

impl Status {
    pub(crate) fn of(local: &Metadata) -> Status {
        Status {
            size: local.len(),
            mtime: [local.mtime(), local.mtime_nsec()].map(|it| it as u64),
            ctime: [local.ctime(), local.ctime_nsec()].map(|it| it as u64),
        }
    }
}

type Job = Box<dyn FnOnce(&mut Option<File>) + Send>;

pub(crate) struct MountedFile {
    /// `None` after a timeout.
    jobs: Option<Sender<Job>>,
    /// Lives as long as the thread.
    thread: Weak<()>,
}

impl MountedFile {
    /// Opens the first of `paths` that is a regular file on shared storage, and for which `inspect`
    /// returns a value. `inspect` runs in the thread, and must use no other fd.
    pub(crate) fn open<T: Send + 'static>(
        paths: Vec<PathBuf>,
        inspect: impl Fn(&File, &Metadata) -> Option<T> + Send + 'static,
    ) -> Option<(MountedFile, T)> {
        if paths.is_empty() || !stalled().is_empty() {
            return None;
        }
        let ((jobs, inbox), life) = (mpsc::channel::<Job>(), Arc::new(()));
        let mut mounted = MountedFile {
            jobs: Some(jobs),
            thread: Arc::downgrade(&life),
        };
        let serve = move || {
            let (_life, mut file) = (life, None);
            if filesystems::use_empty_fd_table().is_ok() {
                inbox.into_iter().for_each(|job| job(&mut file));
            }
        };
        let thread = std::thread::Builder::new().name("mounted".to_owned());
        thread.spawn(serve).ok()?;
        let found = mounted.call(move |slot| {
            paths.iter().find_map(|path| {
                let (file, status) = open_shared(path)?;
                inspect(&file, &status).inspect(|_| *slot = Some(file))
            })
        })?;
        Some((mounted, found))
    }

    /// Fills `buffer` from `offset` on. Fails if the file is shorter.
    pub(crate) fn read(&mut self, offset: u64, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
        self.call(move |file| {
            file.as_ref()?.read_exact_at(&mut buffer, offset).ok()?;
            Some(buffer)
        })
    }

    fn call<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&mut Option<File>) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let (outbox, reply) = mpsc::channel();
        let job: Job = Box::new(move |file| drop(outbox.send(job(file))));
        self.jobs.as_ref()?.send(job).ok()?;
        let result = reply.recv_timeout(TIMEOUT);
        if matches!(result, Err(RecvTimeoutError::Timeout)) {
            log::info!("a mount of shared storage does not answer; reading through home");
            stalled().push(Weak::clone(&self.thread));
            self.jobs = None;
        }
        result.ok()?
    }
}

/// Opens no device or FIFO.
fn open_shared(path: &Path) -> Option<(File, Metadata)> {
    let (flags, resolve) = (OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::NO_MAGICLINKS);
    let found = File::from(openat2(CWD, path, flags, Mode::empty(), resolve).ok()?);
    if !found.metadata().ok()?.is_file() || !is_on_shared_storage(&found) {
        return None;
    }
    let file = File::open(format!("/proc/thread-self/fd/{}", found.as_raw_fd())).ok()?;
    // This also discards the pages that this node has cached of an older version.
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    statx(&file, "", flags, StatxFlags::BASIC_STATS).ok()?;
    let status = file.metadata().ok()?;
    Some((file, status))
}

fn is_on_shared_storage(file: &File) -> bool {
    Filesystem::of(file).is_ok_and(Filesystem::is_shared)
}
