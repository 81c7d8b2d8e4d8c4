//! Leases on files that a remote process maps shared. The process has a copy of each, so a writer
//! blocks on the lease until the process is back at home.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::home::mover::{Leases, View, stubs};
use crate::home::warden::link::{HostId, Mosd};
use crate::home::warden::migration::{MoverId, Movers};
use crate::home::warden::mm::keeper::{Lease, LeaseRegistry, LeasedFile};
use crate::home::warden::tree::{Process, Tree};
use crate::sys::ids::{Fd, Pid};
use crate::sys::{lease, openers, procfs, unix, unseen};
use crate::wire::control::FileName;

pub struct FileLeases {
    registry: LeaseRegistry,
    by_process: HashMap<Pid, Held>,
    /// Leases of processes that have not left yet.
    by_mover: HashMap<MoverId, Vec<Lease>>,
}

#[derive(Default)]
struct Held {
    leases: Vec<Lease>,
    /// The last sweep found the process at home.
    was_home: bool,
}

impl FileLeases {
    pub fn new(registry: LeaseRegistry) -> FileLeases {
        FileLeases {
            registry,
            by_process: HashMap::new(),
            by_mover: HashMap::new(),
        }
    }

    /// The leases of previous wardens, each with the pid and start time of its process.
    pub fn recover(&mut self) -> Vec<(Pid, u64, Lease)> {
        self.registry.inherit()
    }

    pub fn assign(&mut self, pid: Pid, lease: Lease) {
        self.by_process.entry(pid).or_default().leases.push(lease);
    }

    /// Takes all leases that a mover needs, or none.
    pub fn acquire_for_mover(
        &mut self,
        id: MoverId,
        tree: &Tree,
        pid: Pid,
        views: &[View],
    ) -> Leases {
        let start_time = tree.get(pid).map_or(0, Process::start_time);
        match views.iter().map(lease).collect::<Result<Vec<_>, _>>() {
            Ok(files) => {
                let register = |file| {
                    self.registry.register(LeasedFile {
                        pid,
                        start_time,
                        file,
                    })
                };
                let leases = files.into_iter().flatten().map(register).collect();
                self.by_mover.insert(id, leases);
                Leases::Taken
            }
            Err(why) => Leases::Refused(why),
        }
    }

    /// Takes a lease on a file that a guest is about to map. Returns whether it may.
    pub fn acquire_for_guest(&mut self, host: HostId, process: &Process, tid: Pid, fd: Fd) -> bool {
        let (pid, start_time) = (process.pid(), process.start_time());
        let link = format!("/proc/{pid}/task/{tid}/fd/{fd}");
        let (Ok(path), Ok(meta)) = (fs::read_link(&link), fs::metadata(&link)) else {
            return false;
        };
        let (Some(path), inode) = (path.to_str().map(str::to_owned), meta.ino()) else {
            return false;
        };
        let is_same = |lease: &Lease| lease.name().is_ok_and(|name| name == (meta.dev(), inode));
        let is_held = self
            .by_process
            .get(&pid)
            .is_some_and(|it| it.leases.iter().any(is_same));
        match lease(&View { path, inode }) {
            Ok(file) if process.host() == Some(host) => {
                if let Some(file) = file.filter(|_| !is_held) {
                    let lease = self.registry.register(LeasedFile {
                        pid,
                        start_time,
                        file,
                    });
                    self.assign(pid, lease);
                }
                true
            }
            _ => false,
        }
    }

    pub fn mover_has_any(&self, id: MoverId) -> bool {
        self.by_mover.get(&id).is_some_and(|all| !all.is_empty())
    }

    /// The leases are released when the result is dropped.
    pub fn take_from_mover(&mut self, id: MoverId) -> Vec<Lease> {
        self.by_mover.remove(&id).unwrap_or_default()
    }

    pub fn release_movers(&mut self) {
        self.by_mover.clear();
    }

    /// Passes a mover's leases to its process, which may be remote now.
    pub fn transfer(&mut self, id: MoverId, tree: &Tree, pid: Pid) {
        if tree.contains(pid) {
            let leases = self.take_from_mover(id);
            let held = self.by_process.entry(pid).or_default();
            held.leases.extend(leases);
            held.was_home = false;
        }
    }

    pub fn release(&mut self, pid: Pid) {
        if let Some(held) = self.by_process.get_mut(&pid) {
            held.leases.clear();
        }
    }

    pub fn forget(&mut self, pid: Pid) {
        self.by_process.remove(&pid);
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Lease> {
        let held = self.by_process.values_mut().map(|held| &mut held.leases);
        held.chain(self.by_mover.values_mut()).flatten()
    }

    /// Reports the leases taken and released since the last report.
    pub fn report_changes(&self, mosd: &mut Mosd) {
        self.registry
            .take_changes()
            .iter()
            .for_each(|it| mosd.send(it));
    }

    /// Reports all leases to a restarted mosd.
    pub fn report_all(&mut self, mosd: &mut Mosd) {
        self.registry.take_changes();
        self.all().for_each(|lease| mosd.send(&lease.report()));
    }

    /// mosd has blocked an open of `file`.
    pub fn on_wanted(&mut self, file: FileName) {
        self.all().for_each(|lease| lease.on_blocked_open(file));
    }

    pub(crate) fn has(&self, pid: Pid) -> bool {
        self.by_process
            .get(&pid)
            .is_some_and(|held| !held.leases.is_empty())
    }

    pub(crate) fn count(&self) -> usize {
        self.registry.count()
    }

    pub fn holders(&self) -> impl Iterator<Item = Pid> {
        let all = self.by_process.iter();
        all.filter_map(|(pid, held)| (!held.leases.is_empty()).then_some(*pid))
    }

    /// Whether a writer waits for a remote process that has no request in progress.
    pub fn must_return(&self, process: &Process) -> bool {
        let held = self.by_process.get(&process.pid());
        !process.has_request()
            && !process.is_home()
            && held.is_some_and(|held| held.leases.iter().any(Lease::has_writer))
    }

    /// Releases the leases of a process that has exited or rolled back. The latter must be untraced
    /// at home in two consecutive sweeps, because a previous warden's mover may still be at work.
    pub fn sweep(&mut self, tree: &Tree, movers: &Movers, pid: Pid) {
        if let Some(held) = self
            .by_process
            .get_mut(&pid)
            .filter(|held| !held.leases.is_empty())
        {
            let alive = tree.is_alive(pid);
            let traced = procfs::status(pid.0).is_ok_and(|status| status.tracer != 0);
            let busy = movers.has(pid) || traced || stubs::in_stub(pid.0);
            let home = !busy && tree.is(pid, |it| it.is_home() && !it.has_request());
            if !alive || home && held.was_home {
                held.leases.clear();
            }
            held.was_home = home;
            // An open lease would keep the space of a deleted file.
            let is_mapped = |inode| {
                procfs::maps(pid.0).map_or(true, |all| all.iter().any(|it| it.inode == inode))
            };
            held.leases
                .retain(|it| it.deleted_inode().is_none_or(is_mapped));
        }
    }
}

/// Whether a copy can stand in for a file whose writers cannot be detected.
fn may_copy(path: &Path, file: &File) -> bool {
    // The C library's character sets and the Java runtime, wherever they are installed.
    const INSTALLED: [&str; 2] = ["gconv-modules.cache", "lib/modules"];
    // Fontconfig replaces its files. Hosts of older releases also ask for SSSD's cache.
    const CACHES: [&str; 2] = ["/var/cache/fontconfig", "/var/lib/sss/mc"];
    openers::is_of_system(path)
        || INSTALLED.iter().any(|name| path.ends_with(name))
        || CACHES.iter().any(|dir| path.starts_with(dir))
        || file
            .metadata()
            .is_ok_and(|meta| meta.permissions().readonly())
}

/// Takes a lease on a file. Returns `None` if none is available and none is needed.
fn lease(view: &View) -> Result<Option<File>, String> {
    let why = || format!("it shares memory: {}", view.path);
    let file = unseen::open(Path::new(&view.path)).map_err(|_| why())?;
    if !file.metadata().is_ok_and(|meta| meta.ino() == view.inode) {
        return Err(why());
    }
    let Err(error) = lease::take(&file) else {
        return Ok(Some(file));
    };
    let is_busy = error.kind() == ErrorKind::WouldBlock;
    let may_write = unix::may_write(&view.path);
    let cause = if is_busy && !lease::needs_delegation(&file) {
        "that is being written"
    } else if !may_write && may_copy(Path::new(&view.path), &file) {
        return Ok(None);
    } else if is_busy {
        "for which the file server grants no lease"
    } else if error.kind() == ErrorKind::InvalidInput {
        "on a filesystem without leases"
    } else if may_write {
        return Err(why());
    } else {
        "that another user can write"
    };
    Err(format!("it shares memory {cause}: {}", view.path))
}
