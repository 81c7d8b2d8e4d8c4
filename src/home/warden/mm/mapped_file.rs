//! Opens a file that a process maps, and finds out whether writers can be excluded.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::image::capture::copies::{self, Unleased};
use crate::image::capture::forwarded;
use crate::image::format::areas;
use crate::image::transfer::cached_files;
use crate::image::{Area, FileArea};
use crate::sys::filesystems::{self, Filesystem};
use crate::sys::ids::{Fd, Pid};
use crate::sys::writers::{self, MappedId};
use crate::sys::{lease, openers, procfs, sharers, unix, unseen};

/// Why a file may not be copied. The text completes "it maps a file …".
#[derive(Debug)]
pub(super) enum NoCopy {
    Written,
    Reachable,
    NoDelegation,
    Unsupported,
    NotOwner,
    NoFds,
    Io(io::Error),
}

impl From<io::Error> for NoCopy {
    fn from(error: io::Error) -> NoCopy {
        NoCopy::Io(error)
    }
}

impl fmt::Display for NoCopy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            NoCopy::Written => "that is being written",
            NoCopy::Reachable => "that others can open through /proc",
            NoCopy::NoDelegation => "for which the file server grants no lease",
            NoCopy::Unsupported => "on a filesystem without leases",
            NoCopy::NotOwner => "that another user can write",
            NoCopy::NoFds => "whose lease would exceed the limit on open files",
            NoCopy::Io(error) => {
                return write!(out, "that cannot be checked for writers ({error})");
            }
        })
    }
}

/// What keeps a copy from becoming stale.
pub(super) enum Protection {
    Lease,
    /// A watch and the file's status. Without those, this is why there is no copy.
    Watch(NoCopy),
    /// The file is not expected to change.
    None,
}

pub(super) struct MappedFile {
    pub file: File,
    pub id: MappedId,
    pub is_shared: bool,
    path: String,
}

impl MappedFile {
    fn open(link: &str, path: &str, is_shared: bool) -> Result<MappedFile, NoCopy> {
        let link = Path::new(link);
        if !forwarded::is_memory(path) || !link.metadata()?.is_file() {
            return Err(NoCopy::Unsupported);
        }
        let file = match openers::is_of_system(Path::new(path)) {
            true => unseen::open_plainly(link)?,
            false => unseen::open(link)?,
        };
        // Later checks compare the cached status, which this brings up to date.
        filesystems::current_status(&openers::own_path(&file).to_string_lossy())?;
        let (id, path) = (writers::mapped_id(&file)?, path.to_owned());
        Ok(MappedFile {
            file,
            id,
            is_shared,
            path,
        })
    }

    pub(super) fn of_fd(pid: Pid, fd: Fd, is_shared: bool) -> Result<MappedFile, NoCopy> {
        let path = procfs::descriptor(pid.0, fd.0)?;
        MappedFile::open(&procfs::fd_path(pid.0, fd.0), &path, is_shared)
    }

    /// Returns `None` for a deleted file that nobody can write any more.
    pub(super) fn of_area(
        pid: Pid,
        area: &Area,
        file: &FileArea,
    ) -> Result<Option<MappedFile>, NoCopy> {
        let (id, path, tid) = ((file.dev, file.inode), &file.path, procfs::living(pid.0));
        let open = |link: String| {
            let found = MappedFile::open(&link, path, area.is_shared());
            found.map(|it| Some(it).filter(|it| it.id == id))
        };
        let links = [
            path.clone(),
            format!("/proc/{tid}/root{path}"),
            format!("/proc/{tid}/map_files/{:x}-{:x}", area.start, area.end),
        ];
        if !path.starts_with(areas::MEMORY_FILE)
            && let Some(found) = links.into_iter().find_map(|link| open(link).ok()?)
        {
            return Ok(Some(found));
        }
        let open_in = |Pid(holder)| {
            let fds = writers::if_visible(procfs::fds(holder))?.into_iter();
            let mut links = fds
                .filter(|it| it.1 == *path)
                .map(|it| procfs::fd_path(holder, it.0));
            links.find_map(|it| open(it).transpose()).transpose()
        };
        if let Some(found) = open_in(pid)? {
            return Ok(Some(found));
        }
        for holder in sharers::with_path(path)? {
            if let Some(found) = open_in(holder)? {
                return Ok(Some(found));
            }
        }
        // It could have another name, so forwarding is safer.
        if area.is_shared() || !path.ends_with(areas::DELETED) {
            return Err(io::Error::from(ErrorKind::NotFound).into());
        }
        match sharers::has_mapped_writer(id)? {
            true => Err(NoCopy::Written),
            false => Ok(None),
        }
    }

    /// Takes a lease, unless `pid` may have a copy without one.
    pub(super) fn lease(&self, pid: Pid) -> Result<Protection, NoCopy> {
        if self.path.starts_with(areas::MEMORY_FILE) {
            // A lease would ignore the fd that memfd_create(2) has returned.
            return writers::is_sealed(&self.file)
                .then_some(Protection::None)
                .ok_or(NoCopy::Reachable);
        }
        let cause = match lease::take(&self.file).map_err(|error| (error.kind(), error)) {
            // A shared mapping can show the writes of other machines, which break no lease.
            Ok(()) if self.is_shared && Filesystem::of(&self.file)?.is_shared() => {
                lease::give_back(&self.file)?;
                return self.watch(NoCopy::Written, true);
            }
            Ok(()) => return Ok(Protection::Lease),
            Err((ErrorKind::WouldBlock, _)) if lease::needs_delegation(&self.file) => {
                NoCopy::NoDelegation
            }
            Err((ErrorKind::WouldBlock, _)) => return Err(NoCopy::Written),
            Err((ErrorKind::InvalidInput, _)) => NoCopy::Unsupported,
            Err((ErrorKind::PermissionDenied, _)) => NoCopy::NotOwner,
            Err((_, error)) => return Err(error.into()),
        };
        let mut fds = procfs::fds(pid.0)?.into_iter();
        if fds.any(|(fd, path)| path == self.path && procfs::writes(pid.0, fd).unwrap_or(true)) {
            return Err(NoCopy::Written);
        }
        let mut start = [0; 32];
        let file = Unleased {
            is_shared: self.is_shared,
            is_writable: unix::may_write(&openers::own_path(&self.file).to_string_lossy()),
            is_read_only: self.file.metadata()?.permissions().readonly(),
            is_built: self.file.read_at(&mut start, 0).is_ok() && cached_files::is_built(&start),
        };
        if copies::without_lease(file) {
            Ok(Protection::None)
        } else if !self.is_shared || !writers::stores_update_ctime(&self.file) {
            Err(cause)
        } else {
            self.watch(cause, file.is_writable)
        }
    }

    fn watch(&self, cause: NoCopy, is_writable: bool) -> Result<Protection, NoCopy> {
        // That may be the very mapping, which mprotect(2) could make writable.
        match is_writable && sharers::has_mapped_writer(self.id)? {
            true => Err(NoCopy::Written),
            false => Ok(Protection::Watch(cause)),
        }
    }
}
