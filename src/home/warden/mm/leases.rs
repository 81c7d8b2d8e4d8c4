//! Leases on the data files that a remote process maps. The process has a copy of each, so a writer
//! blocks on the lease until the process is back at home.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use crate::home::mover::inject::stubs;
use crate::home::mover::{Leases, View};
use crate::home::warden::link::Mosd;
use crate::home::warden::migration::{MoverId, Movers};
use crate::home::warden::mm::keeper::{Lease, LeaseRegistry, LeasedFile};
use crate::home::warden::mm::mapped_file::{MappedFile, NoCopy, Protection};
use crate::home::warden::mm::released::ReleasedFiles;
use crate::home::warden::mm::unleased::CleanFiles;
use crate::home::warden::mm::watches::Watches;
use crate::home::warden::mm::writer::Writer;
use crate::home::warden::tree::{Process, Tree};
use crate::image::Area;
use crate::image::capture::copies::{self, Treatment};
use crate::image::format::areas;
use crate::sys::ids::{Fd, Pid};
use crate::sys::ptrace::exit_trap;
use crate::sys::writers::{self, MappedId};
use crate::sys::{abi, lease, procfs, sharers, unix};
use crate::wire::control::FileName;
use crate::wire::ctl::UNLEASED;
use crate::wire::ctl_ext::{Copies, Guard, WATCHED};

pub struct FileLeases {
    registry: LeaseRegistry,
    by_process: HashMap<Pid, Held>,
    /// Leases of processes that have not left yet.
    by_mover: HashMap<MoverId, (Pid, Vec<Grant>)>,
    released: ReleasedFiles,
    writers: Vec<Writer>,
    watches: Watches,
    clean: CleanFiles,
}

#[derive(Default)]
struct Held {
    leases: Vec<Grant>,
    /// The last sweep found the process at home.
    was_home: bool,
}

pub struct Grant {
    lease: Lease,
    id: Option<MappedId>,
    version: i64,
    /// The host may keep its copy after the release.
    is_shared: bool,
}

impl Grant {
    /// Whether a watch could replace the lease, and would let any writer succeed. A truncation would
    /// discard the pages that the process has written, so there must be none.
    fn may_watch(&self, vmas: &[Area]) -> bool {
        let file = self.lease.file();
        let is_read_only = |vma: &Area| {
            vma.file.as_ref().map(|it| (it.dev, it.inode)) != self.id
                || !vma.is_shared() && u64::from(vma.prot) & abi::PROT_WRITE == 0
        };
        !self.is_shared
            && vmas.iter().all(is_read_only)
            && file.metadata().is_ok_and(|it| !it.permissions().readonly())
            && writers::is_stacked(file).is_ok_and(|it| !it)
            && !lease::needs_delegation(file)
    }

    /// Files of different Btrfs subvolumes can have the same ID.
    fn covers(&self, mapped: &MappedFile) -> bool {
        let has_name = |name| self.lease.name().is_ok_and(|it| it == name);
        self.id == Some(mapped.id)
            && mapped
                .file
                .metadata()
                .is_ok_and(|it| has_name((it.dev(), it.ino())))
    }
}

/// Random, so that it differs from those of previous wardens.
fn new_version() -> i64 {
    UNLEASED + 1 + (unix::random_u64() >> 3) as i64
}

impl FileLeases {
    pub fn new(registry: LeaseRegistry) -> FileLeases {
        FileLeases {
            registry,
            by_process: HashMap::new(),
            by_mover: HashMap::new(),
            released: ReleasedFiles::default(),
            writers: Vec::new(),
            watches: Watches::default(),
            clean: CleanFiles::default(),
        }
    }

    /// The leases of previous wardens, each with the pid and start time of its process.
    pub fn recover(&mut self) -> Vec<(Pid, u64, Lease)> {
        self.registry.inherit()
    }

    pub fn assign(&mut self, pid: Pid, lease: Lease) {
        self.by_process.entry(pid).or_default().leases.push(Grant {
            id: writers::mapped_id(lease.file()).ok(),
            lease,
            version: new_version(),
            is_shared: false,
        });
    }

    /// Decides whether `pid` may have a copy, adds any new lease to `held`, and returns the version.
    /// The warden has fds for `limit` leases.
    fn acquire(
        &mut self,
        tree: &Tree,
        pid: Pid,
        mapped: MappedFile,
        held: &mut Vec<Grant>,
        limit: usize,
    ) -> Result<i64, NoCopy> {
        if let Some(grant) = held.iter().find(|it| it.covers(&mapped)) {
            return (!grant.lease.has_writer())
                .then_some(grant.version)
                .ok_or(NoCopy::Written);
        }
        let is_awaited = |it: &Writer| {
            (mapped.file.metadata()).is_ok_and(|file| (file.dev(), file.ino()) == it.file)
        };
        if self.writers.iter().any(is_awaited) {
            return Err(NoCopy::Written);
        }
        let (watched, known) = match mapped.lease(pid)? {
            Protection::None => return Ok(UNLEASED),
            Protection::Lease => (None, self.leased_version(&mapped)?),
            Protection::Watch(cause) => {
                let watch = self.watches.add(&mapped.file)?;
                let (status, version) =
                    self.clean.add(&mapped.file, new_version())?.ok_or(cause)?;
                (Some((watch, status)), Some(version | WATCHED))
            }
        };
        if self.count() >= limit {
            return Err(NoCopy::NoFds);
        }
        let MappedFile {
            file,
            id,
            is_shared,
            ..
        } = mapped;
        let start_time = tree.get(pid).map_or(0, Process::start_time);
        let mut lease = self.registry.register(LeasedFile {
            pid,
            start_time,
            file,
        });
        if let Some((watch, status)) = watched {
            lease.set_unleased(watch, status);
        }
        let (id, version) = (Some(id), known.unwrap_or_else(new_version));
        held.push(Grant {
            lease,
            id,
            version,
            is_shared,
        });
        Ok(version)
    }

    /// The version of a file that has just been leased, if an earlier copy of it is still valid.
    fn leased_version(&mut self, mapped: &MappedFile) -> Result<Option<i64>, NoCopy> {
        let is_current = |it: &&mut Grant| {
            it.covers(mapped) && !it.lease.is_unleased() && !it.lease.has_writer()
        };
        let other = self.all().find(is_current).map(|it| it.version);
        let known = other.or_else(|| self.released.version(&mapped.file));
        if known.is_none()
            && writers::is_stacked(&mapped.file)?
            && sharers::has_mapped_writer(mapped.id)?
        {
            return Err(NoCopy::Written);
        }
        Ok(known)
    }

    /// Replaces the leases of a mover.
    pub fn acquire_for_mover(
        &mut self,
        id: MoverId,
        tree: &Tree,
        pid: Pid,
        views: &[View],
        limit: usize,
    ) -> Leases {
        let areas = match areas::areas(pid.0) {
            Ok(areas) => areas,
            Err(error) => return Leases::Refused(format!("cannot read its mappings: {error}")),
        };
        let views = HashSet::<_>::from_iter(views.iter().map(|it| (it.inode, &it.path)));
        let (mut held, mut seen) = (self.take_from_mover(id), HashSet::new());
        held.retain(|it| {
            views
                .iter()
                .any(|view| it.id.is_some_and(|id| id.1 == view.0))
        });
        for (area, file, _) in copies::classify(&areas) {
            if !views.contains(&(file.inode, &file.path))
                || !seen.insert((file.dev, file.inode, &file.path, area.is_shared()))
            {
                continue;
            }
            let result = MappedFile::of_area(pid, area, file).and_then(|mapped| {
                mapped.map_or(Ok(UNLEASED), |it| {
                    self.acquire(tree, pid, it, &mut held, limit)
                })
            });
            if let Err(cause) = result {
                let what = if area.is_shared() {
                    "shares memory"
                } else {
                    "maps a file"
                };
                return Leases::Refused(format!("it {what} {cause}: {}", file.path));
            }
        }
        self.by_mover.insert(id, (pid, held));
        Leases::Taken
    }

    /// Returns the version of a file that a guest is about to map, or 0 if it may not be copied.
    pub fn acquire_for_guest(
        &mut self,
        tree: &Tree,
        pid: Pid,
        fd: Fd,
        knows_watches: bool,
        is_shared: bool,
        limit: usize,
    ) -> i64 {
        let mut held = self.by_process.remove(&pid).unwrap_or_default();
        let version = MappedFile::of_fd(pid, fd, is_shared).and_then(|mapped| {
            let may_differ = writers::may_change_unseen(&mapped.file);
            let version = self.acquire(tree, pid, mapped, &mut held.leases, limit)?;
            // The host must not reuse its copy of an earlier mapping.
            Ok(match may_differ && version != UNLEASED {
                true => new_version() | version & WATCHED,
                false => version,
            })
        });
        self.by_process.insert(pid, held);
        version
            .inspect_err(|cause| log::debug!("process {pid} maps a file {cause}"))
            .ok()
            .filter(|version| knows_watches || version & WATCHED == 0)
            .unwrap_or(0)
    }

    /// Call before each request of a host. The departure is complete,
    /// although the mover may not have said so yet.
    pub fn on_host_request(&mut self, pid: Pid) {
        let held = self.by_process.entry(pid).or_default();
        for (_, (_, leases)) in self.by_mover.extract_if(|_, (of, _)| *of == pid) {
            held.leases.extend(leases);
        }
        held.was_home = false;
    }

    /// Serves [`FromHostExt::CheckCopies`](crate::wire::ctl_ext::FromHostExt::CheckCopies).
    pub(crate) fn check_copies(&mut self, pid: Pid, guard: Option<Guard>) -> Copies {
        self.on_host_request(pid);
        let grants = &mut self.by_process.entry(pid).or_default().leases;
        match guard {
            Some(Guard::Watch) => {
                let vmas = areas::areas(pid.0);
                for grant in grants.iter_mut().filter(|it| !it.lease.is_watched()) {
                    if vmas.as_ref().is_ok_and(|vmas| grant.may_watch(vmas))
                        && let Err(error) = grant.lease.start_watching(&mut self.watches)
                    {
                        log::debug!("cannot watch a file of process {pid}: {error}");
                    }
                }
            }
            Some(Guard::Lease) => grants.iter_mut().for_each(|it| it.lease.stop_watching()),
            None => {}
        }
        // A new warden finds no lease on a file that was watched, which counts as a writer too.
        if grants.iter().any(|it| it.lease.has_writer()) {
            Copies::Stale
        } else if grants.iter().any(|it| it.lease.is_watched()) {
            Copies::Guarded(Guard::Watch)
        } else {
            Copies::Guarded(Guard::Lease)
        }
    }

    /// Releases the leases on files that a deputy no longer maps as data. Only its host knows when
    /// no `mmap` is in progress.
    pub fn release_unmapped(&mut self, pid: Pid) {
        let Some(held) = self
            .by_process
            .get_mut(&pid)
            .filter(|it| !it.leases.is_empty())
        else {
            return;
        };
        let Ok(areas) = areas::areas(pid.0) else {
            return;
        };
        let data = copies::classify(&areas).filter(|(.., it)| *it != Treatment::Copy);
        let ids = data.map(|(_, file, _)| (file.dev, file.inode));
        let mapped = HashSet::<_>::from_iter(ids);
        let is_unmapped = |it: &mut Grant| it.id.is_some_and(|id| !mapped.contains(&id));
        for grant in held.leases.extract_if(.., is_unmapped) {
            if grant.is_shared && !grant.lease.is_unleased() && !grant.lease.has_writer() {
                self.released.add(grant.lease.file(), grant.version);
            }
        }
    }

    pub fn mover_has_any(&self, id: MoverId) -> bool {
        self.by_mover
            .get(&id)
            .is_some_and(|(_, all)| !all.is_empty())
    }

    /// The leases are released when the result is dropped.
    pub fn take_from_mover(&mut self, id: MoverId) -> Vec<Grant> {
        self.by_mover.remove(&id).map(|it| it.1).unwrap_or_default()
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

    fn all(&mut self) -> impl Iterator<Item = &mut Grant> {
        let held = self.by_process.values_mut().map(|held| &mut held.leases);
        held.chain(self.by_mover.values_mut().map(|it| &mut it.1))
            .flatten()
    }

    /// Reports the leases taken and released since the last report.
    pub fn report_changes(&mut self, mosd: &mut Mosd) {
        self.released.expire();
        self.registry
            .take_changes()
            .iter()
            .for_each(|it| mosd.send(it));
    }

    /// Reports all leases to a restarted mosd.
    pub fn report_all(&mut self, mosd: &mut Mosd) {
        self.registry.take_changes();
        self.all().for_each(|it| mosd.send(&it.lease.report()));
    }

    /// mosd has blocked an open of `file`.
    pub fn on_wanted(&mut self, file: FileName) {
        self.all().for_each(|it| it.lease.on_blocked_open(file));
    }

    pub(crate) fn has(&self, pid: Pid) -> bool {
        self.by_process
            .get(&pid)
            .is_some_and(|held| !held.leases.is_empty())
    }

    /// The processes that have a lease on `file`, or whose movers have.
    fn holders_of(&self, file: FileName) -> impl Iterator<Item = Pid> {
        let held = self.by_process.iter().map(|(pid, it)| (*pid, &it.leases));
        let is_on_file = move |it: &Grant| {
            !it.lease.is_unleased() && it.lease.name().is_ok_and(|name| name == file)
        };
        held.chain(self.by_mover.values().map(|(pid, all)| (*pid, all)))
            .filter_map(move |(pid, all)| all.iter().any(is_on_file).then_some(pid))
    }

    /// Returns whether `writer` has to wait. The holders of its file must then be recalled.
    pub(crate) fn delay(&mut self, writer: Writer) -> bool {
        let (file, holders) = (writer.file, Vec::from_iter(self.holders_of(writer.file)));
        // A process cannot return while it waits, so that could deadlock.
        let is_waiting =
            |pid: &Pid| *pid == writer.pid || self.writers.iter().any(|it| it.pid == *pid);
        if holders.is_empty() || holders.iter().any(is_waiting) {
            return false;
        }
        self.writers.push(writer);
        self.on_wanted(file);
        true
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.writers.iter().map(|it| it.deadline).min()
    }

    /// Removes and returns the writers that need not wait any longer.
    pub(crate) fn take_ready_writers(&mut self, now: Instant) -> Vec<Writer> {
        let (ready, waiting) = (std::mem::take(&mut self.writers).into_iter())
            .partition(|it| it.deadline <= now || self.holders_of(it.file).next().is_none());
        self.writers = waiting;
        ready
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
        !process.has_request() && !process.is_home() && self.has_writer(process.pid())
    }

    pub(crate) fn has_writer(&self, pid: Pid) -> bool {
        let held = self.by_process.get(&pid);
        held.is_some_and(|held| held.leases.iter().any(|it| it.lease.has_writer()))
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
            let traced = !procfs::status(pid.0).is_ok_and(|status| status.tracer == 0)
                && !exit_trap::is_set(pid);
            let busy = movers.has(pid) || traced || stubs::in_stub(pid.0);
            let home = !busy && tree.is(pid, |it| it.is_home() && !it.has_request());
            if !alive || home && held.was_home {
                held.leases.clear();
            }
            held.was_home = home;
        }
    }
}
