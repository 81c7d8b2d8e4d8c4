//! The standard error and the terminal that a job was started with.
//!
//! The warden does not keep it open, or the reader of a pipe would wait for a job that has closed
//! it. It keeps an `O_PATH` fd, which identifies the file.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_setfl};

use crate::sys::ids::Pid;
use crate::sys::{openers, procfs, socket, terminal, tracked};

#[derive(Default)]
pub(crate) struct Stderr {
    path: Option<File>,
    /// The session of mosrun, if that had a controlling terminal.
    terminal_session: Option<i32>,
    /// A duplicate, while a message is being delayed.
    held: Mutex<Option<File>>,
    /// Threads that wait for room in a full pipe.
    writers: Mutex<Vec<JoinHandle<()>>>,
}

impl Stderr {
    /// Call before mosrun executes the program.
    pub(crate) fn of(mosrun: Pid) -> Stderr {
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(libc::O_PATH);
        let on_terminal = procfs::stat(mosrun.0).ok().filter(|it| it.terminal != 0);
        Stderr {
            terminal_session: on_terminal.map(|it| it.session),
            path: options.open(format!("/proc/{mosrun}/fd/2")).ok(),
            held: Mutex::default(),
            writers: Mutex::default(),
        }
    }

    /// Writes through an fd of one of `processes` if possible, so that their later output does not
    /// overwrite the text. The last resort is their present standard error. Never blocks.
    pub(crate) fn write(&self, processes: &[Pid], text: &str) {
        let present = |pid: &Pid| tracked::copy_of_descriptor(pid.0, 2).ok();
        let file = (processes.iter().find_map(|pid| self.find_in(*pid)))
            .or_else(|| self.held.lock().ok()?.as_ref()?.try_clone().ok())
            .or_else(|| self.reopen())
            .or_else(|| processes.iter().find_map(present).map(File::from));
        let Some(mut file) = file else { return };
        let has_room = socket::wait_writable(&file, Duration::ZERO).unwrap_or(false);
        let text = terminal::printable(text).to_string();
        let mut write = move || {
            if file.write_all(text.as_bytes()).is_err() {
                log::warn!("{}", text.trim_end());
            }
        };
        if has_room {
            write();
        } else if let Ok(mut writers) = self.writers.lock() {
            writers.extend(std::thread::Builder::new().spawn(write));
        }
    }

    /// Keeps it open until [`Stderr::release`], so that its reader waits for a delayed message about `pid`.
    pub(crate) fn hold(&self, pid: Pid) {
        if let Ok(mut held) = self.held.lock()
            && held.is_none()
        {
            *held = self.find_in(pid).or_else(|| self.reopen());
        }
    }

    pub(crate) fn release(&self) {
        if let Ok(mut held) = self.held.lock() {
            *held = None;
        }
    }

    /// Waits until all text has been written, or its reader has gone.
    pub(crate) fn flush(&self) {
        while let Some(writer) = self.writers.lock().ok().and_then(|mut it| it.pop()) {
            let _ = writer.join();
        }
    }

    pub(crate) fn is_terminal_session(&self, session: i32) -> bool {
        self.terminal_session == Some(session)
    }

    /// Its device and inode number.
    pub(crate) fn id(&self) -> Option<(u64, u64)> {
        let status = self.path.as_ref()?.metadata().ok()?;
        Some((status.dev(), status.ino()))
    }

    /// Whether `fd` of a process writes to it.
    pub(crate) fn is_behind(&self, Pid(pid): Pid, fd: i32) -> bool {
        (self.id()).is_some_and(|id| tracked::file_of(pid, fd).ok() == Some(id))
            && procfs::writes(pid, fd).unwrap_or(false)
    }

    fn find_in(&self, pid: Pid) -> Option<File> {
        let mut fds = [2].into_iter().chain(procfs::descriptors(pid.0).ok()?);
        let fd = fds.find(|fd| self.is_behind(pid, *fd))?;
        tracked::copy_of_descriptor(pid.0, fd).ok().map(File::from)
    }

    fn reopen(&self) -> Option<File> {
        let file = (OpenOptions::new().append(true))
            .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY)
            .open(openers::own_path(self.path.as_ref()?))
            .ok()?;
        fcntl_setfl(&file, OFlags::APPEND).ok().map(|()| file)
    }
}
