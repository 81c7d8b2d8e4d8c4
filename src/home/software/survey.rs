//! Makes the entries for a path, and for the installed files that are likely to be read with it.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::net::Ipv4Addr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use super::installed::{holds_packages, is_installed, is_private};
use super::packs::{Draft, Origin, PackFile};
use super::registry::{Registry, has_no_writer};
use super::selection::{Selection, is_compiled};
use crate::cache::content::loadable_len;
use crate::cache::software::{Entry, EntryId, EntryKind, Head, ServiceFd, is_software};
use crate::sys::abi::{PROT_EXEC, PROT_READ, PROT_WRITE};
use crate::sys::file_status::{can_map, encode_stat, read_dirents};
use crate::sys::filesystems::Filesystem;
use crate::sys::openers::own_path;
use crate::sys::sharers::SharedMappings;
use crate::sys::writers::{self, is_settled};

const MAX_LINKS: usize = 40;
const MAX_LISTING: usize = 512 << 10;
const MAX_FILE: u64 = 2 << 20;
/// What is sent of a larger file or a library. The dynamic loader reads no more.
const SHORT_HEAD: u64 = 2 << 10;
/// A larger library is sent only when it is mapped.
const MAX_LIBRARY: u64 = 8 << 20;
/// The limits of one survey.
const MAX_CONTENTS: u64 = 32 << 20;
const MAX_LIBRARIES: u64 = 96 << 20;
/// The survey's own reads must not fill the inotify queue.
const FILES_PER_DRAIN: usize = 256;

pub(super) struct Wanted {
    pub path: PathBuf,
    /// See [`crate::cache::software::OpenedFile`].
    pub opened: Vec<(PathBuf, [u64; 5])>,
}

/// Whether a file's entry has its contents, and why they may leave home.
#[derive(Clone, Copy)]
enum Contents {
    Omitted,
    Installed,
    /// The job has opened this version.
    Opened([u64; 5]),
}

impl Contents {
    fn may_be_sent(self, path: &Path, file: &Metadata) -> bool {
        match self {
            Contents::Omitted => false,
            Contents::Installed => (path.parent().and_then(|it| it.metadata().ok()))
                .is_some_and(|directory| !is_private(file, &directory)),
            Contents::Opened(version) => {
                let (seconds, nanos) = (file.ctime() as u64, file.ctime_nsec() as u64);
                version == [file.len(), file.dev(), file.ino(), seconds, nanos]
            }
        }
    }
}

/// The new entries, and the libraries among them.
#[derive(Default)]
pub(super) struct Found {
    /// The files on shared storage, which a host may be able to read itself.
    pub shared: Draft,
    pub others: Draft,
    pub libraries: Vec<PackFile>,
}

pub(super) struct Survey<'a> {
    registry: &'a mut Registry,
    home: Ipv4Addr,
    found: Found,
    library_bytes: u64,
    files: usize,
    /// The results of [`is_installed`].
    installed: HashMap<PathBuf, bool>,
    /// The files on overlayfs, with their inode numbers.
    stacked: Vec<(PathBuf, u64)>,
}

/// Where the resolution of a path has ended.
enum End {
    /// In the directory itself, or in the one that lacks the next name.
    Directory(PathBuf),
    File(PathBuf),
}

pub(super) fn run(
    registry: &mut Registry,
    selection: &mut Selection,
    wanted: &Wanted,
    home: Ipv4Addr,
) -> Found {
    let mut survey = Survey {
        registry,
        home,
        found: Found::default(),
        library_bytes: 0,
        files: 0,
        installed: HashMap::new(),
        stacked: Vec::new(),
    };
    for (path, version) in &wanted.opened {
        if let Some(End::File(file)) = survey.resolve(path)
            && !survey.registry.has_contents(&file)
        {
            survey.add_file(&file, Contents::Opened(*version));
        }
    }
    match survey.resolve(&wanted.path) {
        Some(End::Directory(directory)) => {
            survey.add_listing(&directory);
            if is_installed(&directory) {
                selection.on_directory(&mut survey, &directory);
            }
        }
        Some(End::File(file)) if is_software(wanted.path.as_os_str().as_bytes()) => {
            let directory = file.parent().unwrap_or(&file);
            survey.add_listing(directory);
            if is_installed(directory) {
                selection.on_file(&mut survey, &file);
            } else {
                survey.add_status(&file);
                survey.add_compiled_sources(directory);
            }
        }
        Some(End::File(_)) | None => {}
    }
    survey.revoke_mapped();
    survey.registry.end_survey();
    survey.found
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
    pub(super) fn has(&self, path: &Path) -> bool {
        self.registry.has(path)
    }

    /// Adds the file at `path` if it is installed, and the listing of its directory. Returns whether
    /// the manifest has the file.
    pub(super) fn add_installed(&mut self, path: &Path, has_contents: bool) -> bool {
        let Some(End::File(file)) = self.resolve(path) else {
            return false;
        };
        let directory = file.parent().unwrap_or(&file);
        let size = self.found.shared.size() + self.found.others.size();
        if size > MAX_CONTENTS || !self.is_installed(directory) {
            return false;
        }
        // Python opens bytecode without a search.
        if file.extension().is_none_or(|it| it != "pyc") {
            self.add_listing(directory);
        }
        if !has_contents {
            self.add_status(&file);
        } else if !self.registry.has_contents(&file) {
            self.add_file(&file, Contents::Installed);
        }
        self.registry.has(&file)
    }

    pub(super) fn add_installed_listing(&mut self, path: &Path) {
        if let Some(End::Directory(directory)) = self.resolve(path)
            && self.is_installed(&directory)
        {
            self.add_listing(&directory);
        }
    }

    fn is_installed(&mut self, directory: &Path) -> bool {
        let known = self.installed.entry(directory.to_owned());
        *known.or_insert_with(|| is_installed(directory))
    }

    /// Adds each directory and link on the way.
    fn resolve(&mut self, path: &Path) -> Option<End> {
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

    fn add_listing(&mut self, path: &Path) -> Option<()> {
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

    fn add_link(&mut self, path: &Path) -> Option<()> {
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
    fn add_compiled_sources(&mut self, directory: &Path) {
        let is_local = open(directory, libc::O_DIRECTORY).is_some_and(|it| it.1.is_local());
        if !is_local || !is_compiled(directory) {
            return;
        }
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.take(MAX_LISTING / 32) {
            if entry.file_name().as_bytes().ends_with(b".py")
                && entry.file_type().is_ok_and(|it| it.is_file())
            {
                self.add_status(&entry.path());
            }
        }
    }

    fn add_status(&mut self, path: &Path) {
        if !self.registry.has(path) {
            self.add_file(path, Contents::Omitted);
        }
    }

    fn add_file(&mut self, path: &Path, contents: Contents) -> Option<()> {
        self.files += 1;
        if self.files.is_multiple_of(FILES_PER_DRAIN) {
            self.registry.read_events();
        }
        let (file, on) = open(path, 0)?;
        // Another machine's change to a project's file must be seen at once, as in the file cache.
        if on.is_shared()
            && !(self.is_installed(path.parent()?) && is_settled(&file.metadata().ok()?))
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
        if on.is_local() && !has_no_writer(&file) {
            return None;
        }
        let status = file.metadata().ok().filter(Metadata::is_file)?;
        if on.is_shared() && !is_settled(&status) {
            return None;
        }
        if on.is_local() && writers::is_stacked(&file).unwrap_or(true) {
            self.stacked.push((path.to_owned(), status.ino()));
        }
        if !contents.may_be_sent(path, &status) {
            return Some((status, EntryKind::File(None)));
        }
        // Otherwise each read must update the access time.
        if on.is_local() && !on.is_noatime() && !on.is_relatime() {
            return None;
        }
        let head = self.read(path, &file, (status.len(), on))?;
        if on.is_shared() {
            self.registry.set_sent(path);
            return Some((status, EntryKind::File(Some(head))));
        }
        // The read may have updated it.
        let status = file.metadata().ok()?;
        self.registry.set_open(path, file, encode_stat(&status));
        Some((status, EntryKind::File(Some(head))))
    }

    fn read(
        &mut self,
        path: &Path,
        file: &Arc<File>,
        (size, on): (u64, Filesystem),
    ) -> Option<Head> {
        let loadable = loadable_len(file);
        let len = match loadable.is_some() || size > MAX_FILE {
            true if on.is_shared() => 0,
            true => size.min(SHORT_HEAD),
            false => size,
        };
        if self.found.shared.size() + self.found.others.size() > MAX_CONTENTS {
            return None;
        }
        let mut data = vec![0; len as usize];
        file.read_exact_at(&mut data, 0).ok()?;
        let is_installed = self.is_installed(path.parent()?);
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
        // A project's files are few, and may well change before another node asks.
        draft.append(data, is_installed.then(|| origin.clone()));
        let is_mappable = loadable.is_some()
            && [PROT_EXEC, PROT_WRITE].map(|it| can_map(file, PROT_READ | it)) == [true; 2];
        if let Some(bytes @ ..=MAX_LIBRARY) = loadable.filter(|_| is_mappable)
            && path.to_string_lossy().contains(".so")
            && !path.parent().is_some_and(holds_packages)
            && self.library_bytes < MAX_LIBRARIES
        {
            self.library_bytes += bytes;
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

/// `fs.protected_symlinks` and `nosymfollow` can forbid it. The target may be on a dead file server,
/// so it is not looked up.
fn may_follow(link: &Metadata, parent: &File, on: Filesystem) -> bool {
    let is_public = |it: &Metadata| it.mode() & 0o1002 == 0o1002 && it.uid() != link.uid();
    on.follows_links()
        && (link.uid() == crate::sys::unix::euid()
            || parent.metadata().is_ok_and(|it| !is_public(&it)))
}
