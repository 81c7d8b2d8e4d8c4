//! Who opens a file is held by the kernel until this process has answered (`fanotify`). Only root may have that.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::errno::check;
use super::process::owned;
use super::{abi, mem, procfs, tracked};

/// `struct fanotify_event_metadata`.
const EVENT: usize = 24;
/// How long an opener may take to block after it has queued its event.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_micros(20);

/// Where those ask who open marked files. When it is closed, all go on.
#[derive(Debug)]
pub struct Desk(File);

/// Somebody who opens a file.
#[derive(Debug)]
pub struct FileOpener {
    /// The file, open for reading. Whatever is done by this descriptor, nobody who watches the file is told.
    pub file: File,
    pub tid: i32,
}

impl Desk {
    /// # Errors
    ///
    /// When this process may have none, or the kernel none at all.
    pub fn new() -> io::Result<Desk> {
        let class = libc::FAN_CLASS_CONTENT | libc::FAN_CLOEXEC | libc::FAN_REPORT_TID;
        let opened = libc::O_RDONLY | libc::O_LARGEFILE | libc::O_CLOEXEC | libc::O_NOATIME;
        // SAFETY: takes no pointers.
        let group = unsafe { libc::fanotify_init(class, opened as u32) };
        check(i64::from(group)).map(|group| Desk(File::from(owned(group))))
    }

    /// From now on, who opens the file asks here.
    ///
    /// # Errors
    ///
    /// When this process may not read it, as root on another machine's disk: the kernel would refuse it to all. Those of the file system, which may
    /// not know how.
    pub fn mark(&self, path: &Path) -> io::Result<()> {
        let name = CString::new(path.as_os_str().as_bytes())?;
        // SAFETY: the name is a live C string.
        check(i64::from(unsafe {
            libc::access(name.as_ptr(), libc::R_OK)
        }))?;
        self.change(libc::FAN_MARK_ADD, path)
    }

    /// Nobody who opens the file asks any more.
    ///
    /// # Errors
    ///
    /// When nobody did.
    pub fn unmark(&self, path: &Path) -> io::Result<()> {
        self.change(libc::FAN_MARK_REMOVE, path)
    }

    fn change(&self, how: u32, path: &Path) -> io::Result<()> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let (group, at) = (self.0.as_raw_fd(), libc::AT_FDCWD);
        // SAFETY: the path is a live C string.
        let result =
            unsafe { libc::fanotify_mark(group, how, libc::FAN_OPEN_PERM, at, path.as_ptr()) };
        check(i64::from(result)).map(drop)
    }

    /// Waits for somebody to ask.
    ///
    /// # Errors
    ///
    /// When a file cannot be opened here; the kernel has then refused it itself.
    pub fn asked(&self) -> io::Result<FileOpener> {
        let mut event = [0; EVENT];
        loop {
            match (&self.0).read(&mut event) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            let word = |at: usize| i32::from_le_bytes(event[at..at + 4].try_into().expect("four"));
            let (fd, tid): (RawFd, i32) = (word(16), word(20));
            if fd >= 0 {
                // SAFETY: the kernel has made this descriptor for who reads the event.
                let file = unsafe { File::from_raw_fd(fd) };
                return Ok(FileOpener { file, tid });
            }
        }
    }

    /// Lets somebody open the file, or has that fail with `EPERM`.
    pub fn answer(&self, asker: &FileOpener, may: bool) {
        let response = if may { libc::FAN_ALLOW } else { libc::FAN_DENY };
        let fd = asker.file.as_raw_fd().to_le_bytes();
        let answer = [fd, response.to_le_bytes()].concat();
        if let Err(error) = (&self.0).write_all(&answer) {
            log::debug!(
                "cannot answer the fanotify event of thread {}: {error}",
                asker.tid
            );
        }
    }
}

impl FileOpener {
    /// Whether he wants to write, and not to wait for that (`O_NONBLOCK`).
    pub fn writes_impatiently(&self) -> bool {
        const OPENAT2: u64 = 437;
        let deadline = Instant::now() + BLOCK_TIMEOUT;
        let (nr, args) = loop {
            let may_block = procfs::stat(self.tid).is_ok_and(|stat| stat.state == b'R')
                && Instant::now() < deadline;
            match tracked::waiting_call(self.tid) {
                Ok(Some(call)) => break call,
                // This thread may have preempted the opener, which needs the CPU to block.
                Ok(None) if may_block => std::thread::sleep(POLL_INTERVAL),
                _ => return false,
            }
        };
        let flags = match nr {
            abi::SYS_OPEN => args[1],
            abi::SYS_OPENAT => args[2],
            OPENAT2 => {
                let mut flags = [0; 8];
                let read = mem::read_exact(self.tid, args[2], &mut flags);
                read.map_or(0, |()| u64::from_le_bytes(flags))
            }
            _ => 0,
        };
        let writes = (libc::O_ACCMODE | libc::O_TRUNC) as u64;
        flags & libc::O_NONBLOCK as u64 != 0 && flags & writes != 0
    }
}

/// A descriptor that stands for a file and does not open it: nobody is told or asked.
///
/// # Errors
///
/// When there is no such file.
pub fn reference(path: &Path) -> io::Result<File> {
    let mut open = File::options();
    open.read(true).custom_flags(libc::O_PATH).open(path)
}

/// The name by which this process has the file of a descriptor.
pub fn own_path(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// What all programs of a node open. Who opens these is never held: were it for long, nothing would go on.
pub fn is_of_system(path: &Path) -> bool {
    path.starts_with("/usr")
}
