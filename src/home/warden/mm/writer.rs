//! A process of the job that opens a file for writing with `O_NONBLOCK`, as `tar --overwrite` and
//! `truncate` do. The kernel would fail that open if the file is leased, so the warden delays it.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::sys::ids::Pid;
use crate::sys::seccomp::Notification;
use crate::sys::{abi, mem};
use crate::wire::control::FileName;

/// The default of `fs.lease-break-time`.
const MAX_WAIT: Duration = Duration::from_secs(45);
const PATH_MAX: usize = 4096;

pub(crate) struct Writer {
    pub call: Notification,
    pub(super) pid: Pid,
    pub(super) file: FileName,
    pub(super) deadline: Instant,
}

impl Writer {
    /// `directory` and `address` are the arguments of openat(2). `None` if there is no such file.
    pub(crate) fn of(
        call: &Notification,
        pid: Pid,
        directory: i32,
        address: u64,
    ) -> Option<Writer> {
        let path = mem::read_string(call.pid, address, PATH_MAX).ok()?;
        let start = match path.first()? {
            b'/' => "root".to_owned(),
            _ if directory == abi::AT_FDCWD => "cwd".to_owned(),
            _ => format!("fd/{directory}"),
        };
        let path = [format!("/proc/{}/{start}/", call.pid).into_bytes(), path].concat();
        let metadata = Path::new(OsStr::from_bytes(&path)).metadata().ok()?;
        Some(Writer {
            call: *call,
            pid,
            file: (metadata.dev(), metadata.ino()),
            deadline: Instant::now() + MAX_WAIT,
        })
    }
}
