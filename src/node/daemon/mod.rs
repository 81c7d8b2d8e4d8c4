//! Process setup: options, the lock file, Unix sockets and daemonization.
//!
//! At most one mosd holds the lock of a root directory. The lock file outlives mosd, which is how
//! the next one detects a restart.

mod directories;
mod shutdown;

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use mio::net::UnixListener;

use crate::config::Paths;
use crate::sys::abi;
use crate::sys::procfs::{self, ProcStatus};
use crate::sys::tracked;
use crate::sys::unix::{self, Fork};
use crate::wire::client::with_short_path;
pub use directories::create_default_directories;
pub use shutdown::{Shutdown, Step};

/// A killed process may block in the kernel forever.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The command-line options of mosd.
#[derive(Clone, Debug)]
pub struct Options {
    pub paths: Paths,
    /// Stay in the foreground and log to standard error.
    pub foreground: bool,
    /// Run as a single-node cluster until a map exists.
    pub await_map: bool,
    /// Migrate processes automatically.
    pub balance: bool,
    /// This node's CPUs, if it shares the machine with other nodes.
    pub cpus: Option<u16>,
    /// This node's memory in MB, if it shares the machine with other nodes.
    pub memory: Option<u32>,
    /// Lend `/dev/userfaultfd` to the wardens of ordinary users.
    pub lends_device: bool,
}

/// Held by the only mosd of a root.
pub struct Lock {
    file: File,
    /// Another mosd has held the lock before.
    is_restart: bool,
}

impl Lock {
    pub fn is_restart(&self) -> bool {
        self.is_restart
    }

    pub fn write_pid(&self) -> io::Result<()> {
        let mut file = &self.file;
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())
    }
}

/// Locks the root directory. Fails if another mosd is running.
pub fn lock(paths: &Paths) -> Result<Lock, String> {
    let var = paths.var();
    let cannot = |what: &str, error: io::Error| format!("cannot {what}: {error}{}", hint(&error));
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(&var)
        .map_err(|error| cannot(&format!("create the directory {}", var.display()), error))?;
    let path = paths.lock();
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(|error| cannot(&format!("write {}", path.display()), error))?;
    if let Ok(pid) = holder(&mut file).parse() {
        wait_if_killed(pid);
    }
    if !unix::try_lock(&file).map_err(|error| cannot(&format!("lock {}", path.display()), error))? {
        return Err(format!(
            "mosd is already running (pid {}, {} is locked)",
            holder(&mut file),
            path.display()
        ));
    }
    let is_restart = file.metadata().is_ok_and(|file| file.len() > 0);
    let lock = Lock { file, is_restart };
    lock.write_pid()
        .map_err(|error| cannot(&format!("write {}", path.display()), error))?;
    Ok(lock)
}

/// The pid in the lock file; may be empty.
fn holder(file: &mut File) -> String {
    let mut pid = String::new();
    let _ = file.rewind().and_then(|()| file.read_to_string(&mut pid));
    pid.trim().to_owned()
}

/// After SIGKILL, the kernel needs some time to release the previous mosd's lock and ports.
fn wait_if_killed(pid: i32) {
    let is_killed = |status: ProcStatus| status.shared_pending & abi::bit(abi::SIGKILL) != 0;
    let until = Instant::now() + EXIT_TIMEOUT;
    while procfs::status(pid).is_ok_and(is_killed) && tracked::alive(pid) && Instant::now() < until
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            " (run as root, or specify a directory that you own with --root)"
        }
        io::ErrorKind::StorageFull => " (free some space on that file system)",
        _ => "",
    }
}

/// Binds a socket, replacing a stale one. Any user may connect; requests are authorized by uid.
pub fn public_socket(path: &Path) -> Result<UnixListener, String> {
    let cannot = |error: io::Error| {
        format!(
            "cannot create the socket {}: {error}{}",
            path.display(),
            hint(&error)
        )
    };
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(cannot(error)),
        _ => {}
    }
    let listener = with_short_path(path, |short| UnixListener::bind(short)).map_err(cannot)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o666)).map_err(cannot)?;
    Ok(listener)
}

/// The pipe on which the daemon reports the result of its startup to its parent.
pub struct Startup {
    pipe: File,
    log: File,
}

/// Which process has returned from [`background`].
pub enum Side {
    /// The original process, with the daemon's startup error if any.
    Parent(Option<String>),
    Daemon(Startup),
}

/// Forks the daemon. The parent returns when the daemon has reported its startup.
pub fn background(paths: &Paths) -> Result<Side, String> {
    let path = paths.log();
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .open(&path)
        .map_err(|error| format!("cannot write {}: {error}{}", path.display(), hint(&error)))?;
    let (mut reader, writer) =
        io::pipe().map_err(|error| format!("cannot create a pipe: {error}"))?;
    match unix::fork().map_err(|error| format!("cannot run in the background: {error}"))? {
        Fork::Parent { .. } => {
            drop(writer);
            let mut text = String::new();
            let _ = reader.read_to_string(&mut text);
            Ok(Side::Parent(match text.strip_suffix('\n') {
                Some("") => None,
                Some(error) => Some(error.to_string()),
                None => Some("mosd exited during startup; see its log".into()),
            }))
        }
        Fork::Child => {
            let _ = unix::new_session();
            Ok(Side::Daemon(Startup {
                pipe: File::from(OwnedFd::from(writer)),
                log,
            }))
        }
    }
}

impl Startup {
    /// Redirects output to the log, and lets the parent exit.
    pub fn succeeded(mut self) -> io::Result<()> {
        let null = OpenOptions::new().read(true).open("/dev/null")?;
        unix::dup_onto(null.as_raw_fd(), 0)?;
        unix::dup_onto(self.log.as_raw_fd(), 1)?;
        unix::dup_onto(self.log.as_raw_fd(), 2)?;
        self.pipe.write_all(b"\n")
    }

    pub fn failed(mut self, why: &str) {
        let _ = writeln!(self.pipe, "{}", why.replace('\n', " "));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::{process, trial};

    #[test]
    fn the_next_mosd_waits_for_one_that_was_just_killed() {
        let root = std::env::temp_dir().join(format!("mos-lock-{}", process::pid()));
        let paths = Paths::under(&root);
        let first = trial::child(|| {
            // The kernel frees memory before it closes files.
            let _held = (std::hint::black_box(vec![1u8; 64 << 20]), lock(&paths));
            loop {
                process::pause();
            }
        });
        while std::fs::read_to_string(paths.lock()).ok() != Some(format!("{first}\n")) {
            std::thread::yield_now();
        }
        assert!(lock(&paths).is_err_and(|why| why.contains(&format!("pid {first},"))));
        process::kill(first, abi::SIGKILL).unwrap();
        assert_eq!(lock(&paths).map(|lock| lock.is_restart), Ok(true));
        std::fs::remove_dir_all(root).unwrap();
    }
}
