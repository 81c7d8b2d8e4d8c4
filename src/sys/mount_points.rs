//! A private mount namespace, and mount points in it at paths that the user cannot create.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{chroot, symlink};
use std::path::Path;

use super::mounts::{self, Mount};
use super::{namespace, openers};

/// Enters a new mount namespace. Returns whether that took a user namespace.
pub fn unshare() -> io::Result<bool> {
    let unprivileged = namespace::unshare(namespace::NEW_MOUNT).is_err();
    if unprivileged {
        namespace::unshare_user()?;
        namespace::unshare(namespace::NEW_MOUNT)?;
    }
    mounts::stop_propagation()?;
    Ok(unprivileged)
}

/// Splits `path` into its longest existing prefix and the rest.
pub fn split_existing(path: &Path) -> io::Result<(&Path, &Path)> {
    let prefix = path.ancestors().find(|it| it.symlink_metadata().is_ok());
    let parts = prefix.and_then(|prefix| Some((prefix, path.strip_prefix(prefix).ok()?)));
    parts.ok_or_else(|| ErrorKind::NotFound.into())
}

/// Makes sure that `target` exists in this namespace.
///
/// A parent that the job can write to must stay the real one, so the mount point is created in it.
/// It is never removed: that would unmount the directory of every other job that uses the name.
pub fn create_mount_point(target: &Path) -> io::Result<()> {
    let (parent, missing) = split_existing(target)?;
    if parent == Path::new("/") {
        let root = mirror(parent, missing)?;
        return chroot(root.path());
    }
    fs::create_dir_all(target).or_else(|error| match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            mirror(parent, missing).map(drop)
        }
        _ => Err(error),
    })
}

/// Covers `directory` with a tmpfs that has the same entries and the subdirectory `extra`.
/// The tmpfs is read-only, because files created in it would be lost.
fn mirror(directory: &Path, extra: &Path) -> io::Result<Mount> {
    let original = openers::reference(directory)?;
    let entries = fs::read_dir(openers::own_path(&original))?;
    let mirror = Mount::tmpfs(&[(c"source", mounts::MIRROR), (c"mode", "755")])?;
    mirror.attach(directory)?;
    for entry in entries {
        let entry = entry?;
        match mirror_entry(&entry, &mirror.path().join(entry.file_name())) {
            // It was removed after the directory was read.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            result => result?,
        }
    }
    fs::create_dir_all(mirror.path().join(extra))?;
    mirror.make_read_only()?;
    Ok(mirror)
}

fn mirror_entry(entry: &fs::DirEntry, copy: &Path) -> io::Result<()> {
    let kind = entry.file_type()?;
    if kind.is_symlink() {
        return symlink(fs::read_link(entry.path())?, copy);
    }
    let mount = Mount::bind(&entry.path())?;
    if kind.is_dir() {
        fs::create_dir(copy)?;
    } else {
        File::create(copy)?;
    }
    mount.attach(copy)
}
