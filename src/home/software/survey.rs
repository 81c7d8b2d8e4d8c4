//! Makes the entries for a path, and for the installed files that are likely to be read with it.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use super::installed::{is_installed, is_private};
use super::registry::{Registry, has_no_writer};
use super::selection::{BYTECODE, CompiledSources, Selection, holds_packages, was_read_recently};
use crate::cache::content::loadable_len;
use crate::cache::software::{Entry, EntryId, EntryKind, Head, MAGIC, is_software};
use crate::sys::abi::{PROT_EXEC, PROT_READ, PROT_WRITE};
use crate::sys::file_status::{can_map, encode_stat, read_dirents};
use crate::sys::filesystems::Filesystem;
use crate::sys::openers::own_path;
use crate::sys::sharers::SharedMappings;
use crate::sys::writers;

const MAX_LINKS: usize = 40;
const MAX_LISTING: usize = 512 << 10;
const MAX_FILE: u64 = 2 << 20;
/// What is sent of a larger file or a library. The dynamic loader reads no more.
const SHORT_HEAD: u64 = 2 << 10;
/// A larger library is sent only when it is mapped.
const MAX_LIBRARY: u64 = 8 << 20;
/// The limits of one survey.
const MAX_CONTENTS: usize = 32 << 20;
const MAX_LIBRARIES: u64 = 96 << 20;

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

pub(super) struct Found {
    pub entries: Vec<Entry>,
    pub contents: Vec<u8>,
    pub libraries: Vec<(String, Arc<File>)>,
}

struct Survey<'a> {
    registry: &'a mut Registry,
    found: Found,
    library_bytes: u64,
    /// The files on overlayfs, with their inode numbers.
    stacked: Vec<(PathBuf, u64)>,
}

/// Where the resolution of a path has ended.
enum End {
    /// In the directory itself, or in the one that lacks the next name.
    Directory(PathBuf),
    File(PathBuf),
}

pub(super) fn run(registry: &mut Registry, selection: &mut Selection, wanted: &Wanted) -> Found {
    let mut survey = Survey {
        registry,
        found: Found {
            entries: Vec::new(),
            contents: MAGIC.to_vec(),
            libraries: Vec::new(),
        },
        library_bytes: 0,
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
        Some(End::Directory(it)) if is_installed(&it) && !holds_packages(&it) => {
            survey.add_package(&it, None, selection);
        }
        Some(End::Directory(directory)) => drop(survey.add_listing(&directory)),
        Some(End::File(file)) if is_software(wanted.path.as_os_str().as_bytes()) => {
            let directory = file.parent().unwrap_or(&file);
            if is_installed(directory) {
                survey.add_package(directory, Some(&file), selection);
            } else {
                survey.add_listing(directory);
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
    let filesystem = Filesystem::of(&file).ok().filter(|it| it.is_local())?;
    Some((file, filesystem))
}

/// Whether a read would leave a file's access time as it is, or that time means little anyway.
fn keeps_access_time(filesystem: &Filesystem, status: &Metadata) -> bool {
    filesystem.lacks_access_times() || filesystem.is_relatime() && was_read_recently(status)
}

/// Whether Python reads the sources in `directory` to validate their bytecode (PEP 552), as it does for
/// conda's packages. One compiled file stands for all.
fn checks_sources(directory: &Path, has_no_times: bool) -> bool {
    const CHECKED_HASH: [u8; 4] = 3u32.to_le_bytes();
    let read_flags = |entry: fs::DirEntry| {
        let is_used = |it: &Metadata| it.is_file() && (has_no_times || was_read_recently(it));
        let status = entry.metadata().ok().filter(is_used)?;
        let (file, _) = open(&entry.path(), 0).filter(|it| keeps_access_time(&it.1, &status))?;
        let mut flags = [0; 4];
        file.read_exact_at(&mut flags, 4).ok().map(|()| flags)
    };
    let compiled = fs::read_dir(directory.join(BYTECODE));
    let compiled = compiled.into_iter().flatten().flatten();
    compiled.take(MAX_LISTING / 32).find_map(read_flags) == Some(CHECKED_HASH)
}

impl Survey<'_> {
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

    fn add_package(
        &mut self,
        root: &Path,
        wanted: Option<&Path>,
        selection: &mut Selection,
    ) -> Option<()> {
        let (opened, filesystem) = open(root, libc::O_DIRECTORY)?;
        let has_no_times = filesystem.lacks_access_times();
        // Without access times, all files beside a wanted one are assumed to be needed.
        let is_needed = wanted.is_some() || root.join(BYTECODE).symlink_metadata().is_ok();
        let takes_all = has_no_times && is_needed && !holds_packages(root);
        self.add_files(root, takes_all, has_no_times);
        if let Some(file) = wanted.filter(|it| !self.registry.has_contents(it))
            && (has_no_times
                || file
                    .symlink_metadata()
                    .is_ok_and(|it| was_read_recently(&it)))
        {
            self.add_file(file, Contents::Installed);
        }
        let device = opened.metadata().ok()?.dev();
        let before = self.bytes();
        for directory in selection.subdirectories(root, device, has_no_times) {
            if has_no_times && !selection.may_guess(self.bytes() - before) {
                break;
            }
            if self.add_directory(&directory).is_some() {
                self.add_files(&directory, has_no_times, has_no_times);
            }
            self.registry.read_events();
        }
        if has_no_times {
            selection.on_guessed(self.bytes() - before);
        }
        Some(())
    }

    fn bytes(&self) -> u64 {
        self.found.contents.len() as u64 + self.library_bytes
    }

    fn add_files(&mut self, directory: &Path, takes_all: bool, has_no_times: bool) {
        self.add_listing(directory);
        let sources =
            CompiledSources::of(directory).unless(|| checks_sources(directory, has_no_times));
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.take(MAX_LISTING / 32) {
            let path = entry.path();
            if self.registry.has(&path) || !is_software(path.as_os_str().as_bytes()) {
                continue;
            }
            match entry.file_type() {
                Ok(kind) if kind.is_symlink() => drop(self.add_link(&path)),
                Ok(kind) if !kind.is_file() => {}
                _ if sources.contain(entry.file_name().as_bytes()) => self.add_status(&path),
                _ if takes_all || entry.metadata().is_ok_and(|it| was_read_recently(&it)) => {
                    self.add_file(&path, Contents::Installed);
                }
                _ => {}
            }
        }
    }

    fn push(&mut self, id: EntryId, path: &Path, status: &Metadata, kind: EntryKind) {
        self.found.entries.push(Entry {
            id,
            path: path.as_os_str().as_bytes().to_vec(),
            stat: encode_stat(status),
            kind,
        });
    }

    /// Completes an entry that is being watched, or revokes it.
    fn finish(
        &mut self,
        id: EntryId,
        path: &Path,
        it: Option<(Metadata, EntryKind)>,
    ) -> Option<()> {
        if it.is_none() {
            self.registry.revoke(path);
        }
        it.map(|(status, kind)| self.push(id, path, &status, kind))
    }

    fn add_directory(&mut self, path: &Path) -> Option<()> {
        if self.registry.has_directory(path) {
            return Some(());
        }
        let (opened, _) = open(path, libc::O_DIRECTORY)?;
        let id = self.registry.add_directory(path, &opened)?;
        let is_allowed = access(own_path(&opened), Access::READ_OK | Access::EXEC_OK).is_ok();
        let status = opened.metadata().ok().filter(|_| is_allowed);
        self.finish(id, path, status.map(|it| (it, EntryKind::Directory)))
    }

    fn add_listing(&mut self, path: &Path) -> Option<()> {
        if self.registry.has_listing(path) || !self.registry.has_directory(path) {
            return None;
        }
        let opened = Arc::new(open(path, libc::O_DIRECTORY)?.0);
        let id = self.registry.add_listing(path, &opened)?;
        let dirents = read_dirents(&opened, MAX_LISTING).ok()?;
        let (status, fd) = (opened.metadata().ok()?, self.registry.keep(&opened)?);
        self.push(id, path, &status, EntryKind::Listing(fd, dirents));
        Some(())
    }

    fn add_link(&mut self, path: &Path) -> Option<()> {
        if self.registry.has(path) {
            return Some(());
        }
        let id = self.registry.add_link(path)?;
        let read = || {
            let target = fs::read_link(path).ok()?.into_os_string().into_vec();
            let status = path.symlink_metadata().ok()?;
            may_follow(path, &status).then_some((status, EntryKind::Link(target)))
        };
        self.finish(id, path, read())
    }

    fn add_compiled_sources(&mut self, directory: &Path) {
        let sources = CompiledSources::of(directory);
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.take(MAX_LISTING / 32) {
            if sources.contain(entry.file_name().as_bytes())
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

    fn add_file(&mut self, path: &Path, contents: Contents) {
        let Some((file, filesystem)) = open(path, 0) else {
            return;
        };
        let Some(id) = self.registry.add_file(path, &file) else {
            return;
        };
        let file = Arc::new(file);
        let status = has_no_writer(&file).then(|| file.metadata().ok()).flatten();
        let entry = status.filter(Metadata::is_file).and_then(|status| {
            if writers::is_stacked(&file).unwrap_or(true) {
                self.stacked.push((path.to_owned(), status.ino()));
            }
            let may_read = keeps_access_time(&filesystem, &status);
            let head = match contents.may_be_sent(path, &status) {
                true => Some(may_read.then(|| self.read(path, &file, &status))??),
                false => None,
            };
            Some((status, EntryKind::File(head)))
        });
        self.finish(id, path, entry);
    }

    fn read(&mut self, path: &Path, file: &Arc<File>, status: &Metadata) -> Option<Head> {
        let (loadable, offset) = (loadable_len(file), self.found.contents.len());
        let len = match loadable.is_some() || status.len() > MAX_FILE {
            true => status.len().min(SHORT_HEAD),
            false => status.len(),
        };
        if offset > MAX_CONTENTS {
            return None;
        }
        let mut data = vec![0; len as usize];
        file.read_exact_at(&mut data, 0).ok()?;
        let fd = self.registry.keep(file)?;
        self.found.contents.append(&mut data);
        self.registry
            .set_open(path, Arc::clone(file), encode_stat(status));
        let is_mappable = loadable.is_some()
            && [PROT_EXEC, PROT_WRITE].map(|it| can_map(file, PROT_READ | it)) == [true; 2];
        let name = path.to_string_lossy();
        if let Some(bytes @ ..=MAX_LIBRARY) = loadable.filter(|_| is_mappable)
            && name.contains(".so")
            && !path.parent().is_some_and(holds_packages)
            && self.library_bytes < MAX_LIBRARIES
        {
            self.library_bytes += bytes;
            let library = (name.into_owned(), Arc::clone(file));
            self.found.libraries.push(library);
        }
        Some(Head {
            fd,
            offset: offset as u64,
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
fn may_follow(link: &Path, status: &Metadata) -> bool {
    let Some((parent, filesystem)) = link.parent().and_then(|it| open(it, libc::O_DIRECTORY))
    else {
        return false;
    };
    let is_public = |it: &Metadata| it.mode() & 0o1002 == 0o1002 && it.uid() != status.uid();
    filesystem.follows_links()
        && (status.uid() == crate::sys::unix::euid()
            || parent.metadata().is_ok_and(|it| !is_public(&it)))
}
