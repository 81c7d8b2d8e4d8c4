//! Private files (`mosrun -X`) in a checkpoint. All that have a name are listed behind what the process has open, by numbers that no descriptor has.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use crate::home::saved::files::{OpenFile, What, parts};

/// Where those of a tree are: the directories as it calls them, and the one in which each is by its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Private {
    pub names: Vec<String>,
    pub root: PathBuf,
}

impl Private {
    /// Calls them as the program does, and adds all that have a name.
    ///
    /// # Errors
    ///
    /// When they cannot be read.
    pub fn list(&self, files: &mut Vec<OpenFile>) -> io::Result<()> {
        for file in files.iter_mut() {
            if let Some(name) = self.name_of(&file.path) {
                file.path = name;
            }
        }
        let mut linked = HashMap::new();
        for (at, name) in self.names.iter().enumerate() {
            add_all(&self.root.join(at.to_string()), name, files, &mut linked)?;
        }
        Ok(())
    }

    fn name_of(&self, path: &str) -> Option<String> {
        let inside = path.strip_prefix(self.root.to_str()?)?.strip_prefix('/')?;
        let (at, rest) = inside.split_once('/').unwrap_or((inside, ""));
        let name = self.names.get(at.parse::<usize>().ok()?)?;
        Some(format!("{name}/{rest}"))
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
        let lowest = files.iter().map(|file| file.fd).min();
        let fd = lowest.unwrap_or(0).min(0) - 1;
        let several = !facts.is_dir() && facts.nlink() > 1;
        let link_of = several.then(|| *linked.entry(facts.ino()).or_insert(fd));
        let link_of = link_of.filter(|first| *first != fd);
        let bytes = match facts.is_dir() || link_of.is_some() {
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
    const DIRECTORY: u32 = 0o40_000;
    const KIND: u32 = 0o170_000;
    let mut made = BTreeMap::new();
    for file in files {
        if let What::Private { mode, bytes } = file.what {
            let first = file.link_of.and_then(|first| made.get(&first));
            let done = match (mode & KIND, first) {
                (DIRECTORY, _) => fs::create_dir_all(&file.path),
                (_, Some(first)) => fs::hard_link(first, &file.path),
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
    if let Some(modified) = file.modified {
        File::open(&file.path)?.set_modified(modified)?;
    }
    fs::set_permissions(&file.path, Permissions::from_mode(mode & 0o7777))
}

fn about(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("private file {path}: {error}"))
}
