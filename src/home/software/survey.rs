//! Makes the entries that one request adds to the manifest, and enforces which contents may leave home.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::net::Ipv4Addr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use super::index::is_compiled;
use super::installed::{holds_packages, is_installed, is_private};
use super::packs::{Draft, Origin, PackFile};
use super::registry::{LocalFile, Registry};
use super::writers::WriterCheck;
use crate::cache::content::loadable_len;
use crate::cache::software::{Entry, EntryId, EntryKind, Head, ServiceFd};
use crate::image::transfer::cached_files;
use crate::sys::abi::{PROT_EXEC, PROT_READ, PROT_WRITE};
use crate::sys::file_status::{can_map, encode_stat, read_dirents};
use crate::sys::filesystems::Filesystem;
use crate::sys::openers::own_path;
use crate::sys::sharers::SharedMappings;
use crate::sys::writers::{self, is_settled};
use crate::wire::control::HomeFile;

const ELF_MAGIC: [u8; 4] = *b"\x7fELF";
const MAX_LINKS: usize = 40;
const MAX_LISTING: usize = 512 << 10;
pub(super) const MAX_FILE: u64 = 2 << 20;
/// What is sent of a larger file or a library. The dynamic loader reads no more.
const SHORT_HEAD: u64 = 2 << 10;
/// A larger library is sent only when it is mapped.
const MAX_LIBRARY: u64 = 8 << 20;
/// A survey begins no further piece once its contents and libraries have this size.
const MAX_BYTES: u64 = 128 << 20;
/// The limit on the contents of a pack, whose files may have grown since they were indexed.
const MAX_CONTENTS: u64 = 32 << 20;
/// The survey's own reads must not fill the inotify queue.
const FILES_PER_DRAIN: usize = 256;

/// Whether a file's entry has its contents, and why they may leave home.
#[derive(Clone, Copy)]
pub(super) enum Contents {
    Omitted,
    Installed,
    /// The job has opened this version.
    Opened([u64; 5]),
}

/// The new entries for one pack of each sort, and the libraries among them.
#[derive(Default)]
pub(super) struct Found {
    /// The files on shared storage, which a host may be able to read itself.
    pub shared: Draft,
    pub others: Draft,
    pub libraries: Vec<PackFile>,
}

impl Found {
    pub(super) fn size(&self) -> u64 {
        self.shared.size() + self.others.size()
    }
}

pub(super) struct Survey<'a> {
    registry: &'a mut Registry,
    home: Ipv4Addr,
    found: Found,
    earlier: Vec<Found>,
    bytes: u64,
    files: usize,
    /// The results of [`Survey::installed_status`].
    installed: HashMap<OsString, Option<Metadata>>,
    /// The files on overlayfs, with their inode numbers.
    stacked: Vec<(PathBuf, u64)>,
}

/// Where the resolution of a path has ended.
pub(super) enum End {
    /// In the directory itself, or in the one that lacks the next name.
    Directory(PathBuf),
    File(PathBuf),
}

impl End {
    /// The directory itself, or that of the file.
    pub(super) fn directory(&self) -> &Path {
        match self {
            End::Directory(directory) => directory,
            End::File(file) => file.parent().unwrap_or(file),
        }
    }
}

/// Opens no link, and does not wait if a FIFO has just replaced the file.
fn open(path: &Path, flags: i32) -> Option<(File, Filesystem)> {
    let flags = flags | libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = File::options().read(true).custom_flags(flags).open(path);
    let file = file.ok()?;
    let is_supported = |it: &Filesystem| it.is_local() || it.is_shared() || it.is_automounter();
    let filesystem = Filesystem::of(&file).ok().filter(is_supported)?;
    Some((file, filesystem))
}

impl Survey<'_> {
    pub(super) fn new(registry: &mut Registry, home: Ipv4Addr) -> Survey<'_> {
        Survey {
            registry,
            home,
            found: Found::default(),
            earlier: Vec::new(),
            bytes: 0,
            files: 0,
            installed: HashMap::new(),
            stacked: Vec::new(),
        }
    }

    /// Further contents go into a new pack. Returns false if the survey is too large for another piece.
    pub(super) fn begin_pack(&mut self) -> bool {
        if self.found.shared.has_contents() || self.found.others.has_contents() {
            self.earlier.push(std::mem::take(&mut self.found));
        }
        self.bytes < MAX_BYTES
    }

    pub(super) fn end(mut self) -> Vec<Found> {
        self.revoke_mapped();
        self.registry.end_survey();
        self.earlier.push(self.found);
        self.earlier
    }

    pub(super) fn has(&self, path: &Path) -> bool {
        self.registry.has(path)
    }

    pub(super) fn has_contents(&self, path: &Path) -> bool {
        self.registry.has_contents(path)
    }

    /// Adds `path` if it is that of a directory, and has no links.
    pub(super) fn is_directory(&mut self, path: &Path) -> bool {
        self.registry.has_directory(path)
            || matches!(self.resolve(path), Some(End::Directory(it)) if it == path)
    }

    /// The status of the directory that contains `file`, if that is installed.
    fn installed_status(&mut self, file: &Path) -> Option<&Metadata> {
        let directory = file.parent()?;
        let status = || is_installed(directory).then(|| directory.metadata().ok())?;
        let known = self.installed.entry(directory.as_os_str().to_owned());
        known.or_insert_with(status).as_ref()
    }

    fn may_send(&mut self, path: &Path, file: &Metadata, contents: Contents) -> bool {
        match contents {
            Contents::Omitted => false,
            Contents::Installed => self
                .installed_status(path)
                .is_some_and(|directory| !is_private(file, directory)),
            Contents::Opened(version) => {
                let (seconds, nanos) = (file.ctime() as u64, file.ctime_nsec() as u64);
                version == [file.len(), file.dev(), file.ino(), seconds, nanos]
            }
        }
    }

    /// Adds each directory and link on the way.
    pub(super) fn resolve(&mut self, path: &Path) -> Option<End> {
        if !path.is_absolute() {
            return None;
        }
        let reversed = |path: &Path| Vec::from_iter(path.iter().rev().map(OsStr::to_owned));
        let (mut names, mut directory, mut links) = (reversed(path), PathBuf::new(), 0);
        while let Some(name) = names.pop() {
            if name == "." || name == ".." {
                if name == ".." {
                    directory.pop();
                }
                continue;
            }
            let next = directory.join(name);
            if self.registry.has_directory(&next) {
                directory = next;
                continue;
            }
            match next.symlink_metadata() {
                Ok(status) if status.is_dir() => {
                    self.add_directory(&next)?;
                    directory = next;
                }
                Ok(status) if status.is_symlink() && links < MAX_LINKS => {
                    self.add_link(&next)?;
                    names.extend(reversed(&fs::read_link(&next).ok()?));
                    links += 1;
                }
                Ok(status) => return status.is_file().then_some(End::File(next)),
                Err(_) => break,
            }
        }
        Some(End::Directory(directory))
    }

    fn push(
        &mut self,
        id: EntryId,
        path: &Path,
        status: &Metadata,
        kind: EntryKind,
        on: Filesystem,
    ) {
        if !on.is_local() {
            let has_version = !matches!(kind, EntryKind::Directory);
            self.registry.poll(path, status, has_version);
        }
        let draft = match kind {
            EntryKind::File(_) if on.is_shared() => &mut self.found.shared,
            _ => &mut self.found.others,
        };
        draft.entries.push(Entry {
            id,
            path: path.as_os_str().as_bytes().to_vec(),
            stat: encode_stat(status),
            kind,
        });
    }

    /// Completes an entry that is being watched, or revokes it.
    fn finish(
        &mut self,
        (id, path, on): (EntryId, &Path, Filesystem),
        it: Option<(Metadata, EntryKind)>,
    ) -> Option<()> {
        if it.is_none() {
            self.registry.revoke(path);
        }
        it.map(|(status, kind)| self.push(id, path, &status, kind, on))
    }

    fn add_directory(&mut self, path: &Path) -> Option<()> {
        let (opened, on) = open(path, libc::O_DIRECTORY)?;
        let id = self.registry.add_directory(path, &opened)?;
        let is_allowed = access(own_path(&opened), Access::READ_OK | Access::EXEC_OK).is_ok();
        let status = opened.metadata().ok().filter(|_| is_allowed);
        self.finish((id, path, on), status.map(|it| (it, EntryKind::Directory)))
    }

    pub(super) fn add_listing(&mut self, path: &Path) -> Option<()> {
        if self.registry.has_listing(path) || !self.registry.has_directory(path) {
            return None;
        }
        // An automounter has names that it does not list.
        let (opened, on) = open(path, libc::O_DIRECTORY).filter(|it| !it.1.is_automounter())?;
        if on.is_shared() && !is_settled(&opened.metadata().ok()?) {
            return None;
        }
        let opened = Arc::new(opened);
        let id = self.registry.add_listing(path, &opened)?;
        // MooseFS answers lookups from a listing for as long as its fd is open.
        let dirents = read_dirents(&File::open(own_path(&opened)).ok()?, MAX_LISTING).ok()?;
        let status = (opened.metadata().ok()).filter(|it| on.is_local() || is_settled(it))?;
        let kind = EntryKind::Listing(self.registry.keep(&opened)?, dirents);
        self.push(id, path, &status, kind, on);
        Some(())
    }

    pub(super) fn add_link(&mut self, path: &Path) -> Option<()> {
        if self.registry.has(path) {
            return Some(());
        }
        let (parent, on) = open(path.parent()?, libc::O_DIRECTORY)?;
        let id = self.registry.add_link(path)?;
        let read = || {
            let target = fs::read_link(path).ok()?.into_os_string().into_vec();
            let status = path.symlink_metadata().ok()?;
            (may_follow(&status, &parent, on) && (on.is_local() || is_settled(&status)))
                .then_some((status, EntryKind::Link(target)))
        };
        self.finish((id, path, on), read())
    }

    /// Python needs only the status of a source file that has been compiled.
    pub(super) fn add_compiled_sources(&mut self, directory: &Path) {
        let is_local = open(directory, libc::O_DIRECTORY).is_some_and(|it| it.1.is_local());
        if !is_local || !is_compiled(directory) {
            return;
        }
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.take(MAX_LISTING / 32) {
            if entry.file_name().as_bytes().ends_with(b".py")
                && entry.file_type().is_ok_and(|it| it.is_file())
            {
                self.add_file(&entry.path(), Contents::Omitted);
            }
        }
    }

    /// Does nothing if the manifest has as much of the file. Its directory must have been added.
    pub(super) fn add_file(&mut self, path: &Path, contents: Contents) -> Option<()> {
        if match contents {
            Contents::Omitted => self.has(path),
            Contents::Installed | Contents::Opened(_) => self.has_contents(path),
        } {
            return None;
        }
        self.files += 1;
        if self.files.is_multiple_of(FILES_PER_DRAIN) {
            self.registry.read_events();
        }
        let (file, on) = open(path, 0)?;
        // Another machine's change to a project's file must be seen at once, as in the file cache.
        if on.is_shared()
            && !(self.installed_status(path).is_some() && is_settled(&file.metadata().ok()?))
        {
            return None;
        }
        let id = self.registry.add_file(path, &file, on.is_shared())?;
        let entry = self.describe(path, Arc::new(file), contents, on);
        self.finish((id, path, on), entry)
    }

    fn describe(
        &mut self,
        path: &Path,
        file: Arc<File>,
        contents: Contents,
        on: Filesystem,
    ) -> Option<(Metadata, EntryKind)> {
        let check = match on.is_local() {
            true => Some(WriterCheck::passed_by(&file)?),
            false => None,
        };
        let mut status = file.metadata().ok().filter(Metadata::is_file)?;
        if on.is_shared() && !is_settled(&status) {
            return None;
        }
        if on.is_local() && writers::is_stacked(&file).unwrap_or(true) {
            self.stacked.push((path.to_owned(), status.ino()));
        }
        let mut head = None;
        if self.may_send(path, &status, contents) {
            // Otherwise each read must update the access time.
            if on.is_local() && !on.is_noatime() && !on.is_relatime() {
                return None;
            }
            head = Some(self.read(path, &file, (&status, on), contents)?);
            match on.is_shared() {
                true => self.registry.set_sent(path),
                // The read may have updated it.
                false => status = file.metadata().ok()?,
            }
        }
        if let Some(writers) = check {
            let known = LocalFile {
                opened: head.map(|_| file),
                stat: encode_stat(&status),
                writers,
            };
            self.registry.set_local(path, known);
        }
        Some((status, EntryKind::File(head)))
    }

    fn read(
        &mut self,
        path: &Path,
        file: &Arc<File>,
        (status, on): (&Metadata, Filesystem),
        contents: Contents,
    ) -> Option<Head> {
        // This read updates the access time, so that later ones leave the entry's status true.
        let (size, mut magic) = (status.len(), [0; ELF_MAGIC.len()]);
        file.read_at(&mut magic, 0).ok()?;
        let loadable = (magic == ELF_MAGIC).then(|| loadable_len(file)).flatten();
        let len = match loadable.is_some() || size > MAX_FILE {
            true if on.is_shared() => 0,
            true => size.min(SHORT_HEAD),
            false => size,
        };
        if self.found.size() > MAX_CONTENTS {
            return None;
        }
        let version = match contents {
            Contents::Installed if on.is_local() => reliable_version(file, status, self.home),
            _ => None,
        };
        let mut data = Vec::new();
        if version.is_none() {
            data.resize(len as usize, 0);
            file.read_exact_at(&mut data, 0).ok()?;
        }
        self.bytes += len;
        let is_installed = self.installed_status(path).is_some();
        let (fd, origin, draft) = match on.is_shared() {
            true => (
                ServiceFd::NONE,
                Origin::Path(path.to_owned()),
                &mut self.found.shared,
            ),
            false => (
                self.registry.keep(file)?,
                Origin::Open(Arc::clone(file)),
                &mut self.found.others,
            ),
        };
        let offset = draft.size();
        match version {
            Some(version) => draft.append_unread(file, &version, len),
            // A project's files are few, and may well change before another node asks.
            None => draft.append(data, is_installed.then(|| origin.clone())),
        }
        let is_mappable = loadable.is_some()
            && [PROT_EXEC, PROT_WRITE].map(|it| can_map(file, PROT_READ | it)) == [true; 2];
        if let Some(bytes @ ..=MAX_LIBRARY) = loadable.filter(|_| is_mappable)
            && path.to_string_lossy().contains(".so")
            && !path.parent().is_some_and(holds_packages)
        {
            self.bytes += bytes;
            let library = PackFile::library(path, file, origin, self.home);
            self.found.libraries.extend(library);
        }
        Some(Head {
            fd,
            offset,
            len,
            is_mappable,
        })
    }

    /// On overlayfs, a lease does not reveal a writer that has closed the fd of its mapping.
    fn revoke_mapped(&mut self) {
        if self.stacked.is_empty() {
            return;
        }
        let mapped = SharedMappings::read();
        for (path, inode) in &self.stacked {
            let file = || Some(open(path, 0)?.0);
            if !mapped
                .as_ref()
                .is_ok_and(|it| !it.may_include(*inode, file))
            {
                self.registry.revoke(path);
            }
        }
    }
}

/// A version that no other contents of a local file without writers can have. A store through a mapping
/// need not update the change time on tmpfs, which may also be below overlayfs.
fn reliable_version(file: &File, status: &Metadata, home: Ipv4Addr) -> Option<HomeFile> {
    let version = cached_files::cache_key(&own_path(file).to_string_lossy(), status, home);
    let is_reliable = cached_files::is_past(&version, cached_files::now())
        && writers::stores_update_ctime(file)
        && writers::is_stacked(file).is_ok_and(|it| !it);
    is_reliable.then_some(version)
}

/// `fs.protected_symlinks` and `nosymfollow` can forbid it. The target may be on a dead file server,
/// so it is not looked up.
fn may_follow(link: &Metadata, parent: &File, on: Filesystem) -> bool {
    let is_public = |it: &Metadata| it.mode() & 0o1002 == 0o1002 && it.uid() != link.uid();
    on.follows_links()
        && (link.uid() == crate::sys::unix::euid()
            || parent.metadata().is_ok_and(|it| !is_public(&it)))
}
