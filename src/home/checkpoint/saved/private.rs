//! Private files (`mosrun -X`) in a checkpoint. All that have a name are listed behind what the process has open, by numbers that no descriptor has.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::home::checkpoint::saved::files::{OpenFile, What, parts};
use crate::home::checkpoint::saved::unfinished::place;
pub use crate::home::private::directories::Private;
use crate::sys::inodes;

const S_IFMT: u32 = 0o170_000;
const S_IFIFO: u32 = 0o10_000;
const S_IFCHR: u32 = 0o20_000;
const S_IFDIR: u32 = 0o40_000;
const S_IFBLK: u32 = 0o60_000;
const S_IFLNK: u32 = 0o120_000;
const S_IFSOCK: u32 = 0o140_000;

impl Private {
    /// # Errors
    ///
    /// If the `checkpoint` of `pid` would be deleted with the job, or if a restart could not find
    /// its working directory or one of its `open` files in the private directories.
    pub fn check(&self, pid: i32, checkpoint: &str, open: &[OpenFile]) -> io::Result<()> {
        let checkpoint = place(pid, checkpoint);
        if checkpoint
            .parent()
            .is_some_and(|dir| self.mounted.contains(dir))
        {
            return Err(io::Error::other(
                "the checkpoint would be deleted with its private directory: name another with -C",
            ));
        }
        let cwd = place(pid, ".");
        if self.mounted.contains(&cwd) && fs::metadata(cwd)?.nlink() == 0 {
            return Err(io::Error::other("the working directory was deleted"));
        }
        for OpenFile { fd, path, what, .. } in open {
            if matches!(what, What::File | What::Directory)
                && self
                    .mounted
                    .paths()
                    .any(|dir| Path::new(path).starts_with(dir))
                && !(self.mounted.contains_fd(pid, *fd) && place(pid, path).exists())
            {
                return Err(io::Error::other(format!(
                    "descriptor {fd} is {path:?}, which is hidden by a private directory or deleted"
                )));
            }
        }
        Ok(())
    }

    /// Adds all private files of `pid` that have a name.
    ///
    /// # Errors
    ///
    /// If one cannot be read, or could not be restored.
    pub fn list(&self, pid: i32, files: &mut Vec<OpenFile>) -> io::Result<()> {
        let mut linked = HashMap::new();
        for name in self.mounted.paths() {
            let directory = place(pid, name);
            if !self.mounted.contains(&directory) {
                return Err(io::Error::other(format!("{name:?} is no longer mounted")));
            }
            add_all(&directory, name, files, &mut linked)?;
        }
        Ok(())
    }
}

/// A directory comes before what is in it. `linked` has the number of each file that has several names.
fn add_all(
    dir: &Path,
    name: &str,
    files: &mut Vec<OpenFile>,
    linked: &mut HashMap<u64, i32>,
) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let facts = entry.metadata()?;
        let own = entry.file_name().into_string().map_err(|own| {
            io::Error::other(format!(
                "{name}/{}: the file name is not valid UTF-8",
                own.display()
            ))
        })?;
        let path = format!("{name}/{own}");
        let kind = facts.mode() & S_IFMT;
        if matches!(kind, S_IFCHR | S_IFBLK) || inodes::has_user_xattrs(&entry.path())? {
            return Err(io::Error::other(format!(
                "{path:?}: private devices and extended attributes cannot be checkpointed"
            )));
        }
        let target = (kind == S_IFLNK).then(|| fs::read_link(entry.path()));
        let lowest = files.iter().map(|file| file.fd).min();
        let fd = lowest.unwrap_or(0).min(0) - 1;
        let several = !facts.is_dir() && facts.nlink() > 1;
        let link_of = several.then(|| *linked.entry(facts.ino()).or_insert(fd));
        let link_of = link_of.filter(|first| *first != fd);
        let bytes = match !facts.is_file() || link_of.is_some() {
            true => 0,
            false => facts.len(),
        };
        files.push(OpenFile {
            fd,
            path: path.clone(),
            what: What::Private {
                bytes,
                mode: facts.mode(),
            },
            parts: (bytes > 0).then(|| parts(&entry.path(), bytes)).flatten(),
            // Texts have no time before 1970.
            modified: facts.modified().ok().filter(|time| *time >= UNIX_EPOCH),
            link_of,
            target: target.transpose()?,
            source: Some(entry.path()),
            ..OpenFile::default()
        });
        if facts.is_dir() {
            add_all(&entry.path(), &path, files, linked)?;
        }
    }
    Ok(())
}

/// Makes those of a checkpoint, of zeros, and gives their names by their numbers. This process sees them as the program will.
///
/// # Errors
///
/// Which one cannot be made, and why.
pub fn make(files: &[OpenFile]) -> io::Result<BTreeMap<i32, String>> {
    let mut made = BTreeMap::new();
    for file in files {
        if let What::Private { mode, bytes } = file.what {
            let first = file.link_of.and_then(|first| made.get(&first));
            let done = match (mode & S_IFMT, first) {
                (S_IFDIR, _) => fs::create_dir_all(&file.path),
                (_, Some(first)) => fs::hard_link(first, &file.path),
                (S_IFLNK, _) => symlink(file.target.clone().unwrap_or_default(), &file.path),
                (S_IFIFO | S_IFSOCK, _) => inodes::mknod(Path::new(&file.path), mode),
                _ => File::create(&file.path).and_then(|made| made.set_len(bytes)),
            };
            done.map_err(|error| about(&file.path, &error))?;
            made.insert(file.fd, file.path.clone());
        }
    }
    Ok(made)
}

/// Contents of one, from this offset on.
///
/// # Errors
///
/// As [`make`].
pub fn add(path: &str, at: u64, part: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    let added = file.and_then(|file| file.write_all_at(part, at));
    added.map_err(|error| about(path, &error))
}

/// All is there: they get their times and modes.
///
/// # Errors
///
/// As [`make`].
pub fn finish(files: &[OpenFile]) -> io::Result<()> {
    // What is in a directory comes behind it.
    for file in files.iter().rev() {
        if let (What::Private { mode, .. }, None) = (file.what, file.link_of) {
            let set = set_facts(file, mode);
            set.map_err(|error| about(&file.path, &error))?;
        }
    }
    Ok(())
}

fn set_facts(file: &OpenFile, mode: u32) -> io::Result<()> {
    match (mode & S_IFMT, file.modified) {
        (S_IFLNK, _) => return Ok(()),
        (S_IFIFO | S_IFSOCK, _) | (_, None) => {}
        (_, Some(modified)) => File::open(&file.path)?.set_modified(modified)?,
    }
    fs::set_permissions(&file.path, Permissions::from_mode(mode & 0o7777))
}

fn about(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("private file {path}: {error}"))
}
