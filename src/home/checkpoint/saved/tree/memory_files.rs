//! Files in `/dev/shm`, which a reboot or the end of an allocation removes.
//!
//! A process may open one again by name, as the new worker of a pool opens its semaphores and arrays.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{DirEntryExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::catalogue::{Catalogue, Source, held_whole};
use super::{Thing, Tree, What};
use crate::home::checkpoint::saved::identity::is_unlinked;
use crate::image::FileArea;
use crate::image::format::areas::MEMORY_DIR;
use crate::sys::{abi, unix};

/// The entry of `/dev/shm` that is or contains `path`, if its name has one of `pids` as a number.
/// The kernel does not show who has created a closed file, and this is how programs make names unique.
fn entry_of_job(path: &str, pids: &[i32]) -> Option<PathBuf> {
    let name = path.strip_prefix(MEMORY_DIR)?.split('/').next()?;
    let mut numbers = name.split(|it: char| !it.is_ascii_alphanumeric());
    let has_pid = numbers.any(|it| it.parse().is_ok_and(|pid| pids.contains(&pid)));
    has_pid.then(|| Path::new(MEMORY_DIR).join(name))
}

fn open_regular(path: &Path) -> Option<(File, Metadata)> {
    let flags = abi::O_NONBLOCK as i32 | libc::O_NOFOLLOW;
    let file = (File::options().read(true).custom_flags(flags).open(path)).ok()?;
    let metadata = file.metadata().ok().filter(Metadata::is_file)?;
    Some((file, metadata))
}

fn stored(
    path: &Path,
    (file, metadata): (File, Metadata),
    passing: bool,
) -> Option<(Thing, Source)> {
    let mode = Some(metadata.mode() & 0o7777);
    let (what, source) = held_whole(file, metadata.len(), mode, passing);
    let name = path.to_str()?.to_owned();
    Some((Thing { name, what }, source))
}

/// A mapped file with its present name. sem_open(3) maps a new one under a name that it then replaces.
pub(super) fn mapped(area: &FileArea, identity: (u64, u64)) -> Option<(Thing, Source)> {
    let mut path = PathBuf::from(Some(&area.path).filter(|it| it.starts_with(MEMORY_DIR))?);
    if is_unlinked(&area.path) {
        let mut entries = fs::read_dir(MEMORY_DIR).ok()?.flatten();
        path = entries.find(|it| it.ino() == identity.1)?.path();
    }
    let opened = open_regular(&path).filter(|(_, it)| (it.dev(), it.ino()) == identity)?;
    stored(&path, opened, false)
}

impl Catalogue<'_> {
    /// Adds the closed files that appear to belong to `pids`. A restart creates them only if they are
    /// missing, so a wrong guess costs only space.
    pub(crate) fn add_closed_memory_files(&mut self, pids: &[i32]) {
        let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
        let mut pending = Vec::from_iter(entries(MEMORY_DIR.as_ref()));
        pending.retain(|it| entry_of_job(&it.path().to_string_lossy(), pids).is_some());
        while let Some(entry) = pending.pop() {
            let (path, metadata) = (entry.path(), entry.metadata());
            let Some(metadata) = metadata.ok().filter(|it| it.uid() == unix::euid()) else {
                continue;
            };
            if metadata.is_dir() {
                pending.extend(entries(&path));
            } else if metadata.is_file()
                && self.known(&metadata).is_none()
                && let Some((thing, source)) =
                    open_regular(&path).and_then(|it| stored(&path, it, true))
            {
                self.add(thing, (metadata.dev(), metadata.ino()), source);
            }
        }
    }
}

/// Fails if another user has taken a name under which the job expects its own files.
pub(crate) fn check_owners(tree: &Tree) -> io::Result<()> {
    let pids = Vec::from_iter(tree.members.iter().map(|it| it.pid));
    let may_be_kept = |it: &&Thing| {
        let is_nested = Path::new(&it.name).parent() != Some(MEMORY_DIR.as_ref());
        matches!(it.what, What::Held { passing, mode: Some(_), .. } if passing || is_nested)
    };
    let things = tree.things.iter().filter(may_be_kept);
    let mut entries = things.filter_map(|it| entry_of_job(&it.name, &pids));
    match entries.find(|it| {
        it.symlink_metadata()
            .is_ok_and(|it| it.uid() != unix::euid())
    }) {
        Some(path) => Err(io::Error::other(format!(
            "the job uses {path:?}, which now belongs to another user"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_number_in_the_first_component_is_a_pid() {
        let entry = |path: &str| entry_of_job(&format!("/dev/shm/{path}"), &[471]);
        assert_eq!(
            entry("arrays_471_a0/x"),
            Some("/dev/shm/arrays_471_a0".into())
        );
        assert_eq!(
            entry("sem.pool-471-x"),
            Some("/dev/shm/sem.pool-471-x".into())
        );
        for other in ["arrays_4711", "psm_a471b", "arrays/471"] {
            assert_eq!(entry(other), None, "{other}");
        }
    }
}
