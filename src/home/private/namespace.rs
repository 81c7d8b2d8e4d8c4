//! Moves mosrun into a mount namespace that has the private directories.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, chroot, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::storage::Backing;
use super::{Directories, MAX_FRAME, MountPoint, Mounted, filter, is_disallowed};
use crate::sys::launch::plain;
use crate::sys::mounts::{self, Mount};
use crate::sys::seccomp::Rule;
use crate::sys::{namespace, openers, process};
use crate::wire::frame::{read_frame, write_frame};

/// What happens to a working directory that a private directory covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CoveredCwd {
    /// The private directory of the same name replaces it, and must exist.
    #[default]
    Replace,
    /// It stays, as the checkpoint of a job that worked in the public directory requires.
    Keep,
}

/// Gives the caller its private directories. It must be single-threaded.
/// Returns the rules that the tree's seccomp filter needs for them. Without `intercept` there are
/// none: a tmpfs then enforces the size limit.
///
/// # Errors
///
/// If any of them cannot be made private. The caller must then not run the program.
pub fn mount(
    directories: &Directories,
    covered: CoveredCwd,
    intercept: bool,
    supervisor: &mut UnixStream,
) -> io::Result<Vec<Rule>> {
    let backing = match read_frame(supervisor, MAX_FRAME)? {
        Backing::Disk {
            metered: Some(bytes),
            ..
        } if !intercept => Backing::Memory { bytes },
        backing => backing,
    };
    write_frame(supervisor, &enter(directories, covered, &backing)?)?;
    Ok(match backing {
        Backing::Disk {
            metered: Some(_), ..
        } => filter::rules(),
        _ => Vec::new(),
    })
}

fn enter(directories: &Directories, covered: CoveredCwd, backing: &Backing) -> io::Result<Mounted> {
    let names: Vec<PathBuf> = directories.names().iter().map(PathBuf::from).collect();
    let resolved = outermost(&names)
        .into_iter()
        .map(|name| resolve(name).map_err(about(name)))
        .collect::<io::Result<Vec<_>>>()?;
    let mut targets = outermost(&resolved);
    // Existing directories come first, so that they are also covered beneath a later mirror.
    targets.sort_by_key(|target| !target.exists());
    let cwd = std::env::current_dir().ok();

    let in_user_namespace = unshare().map_err(unavailable)?;
    let sources = sources(backing, targets.len()).map_err(unavailable)?;
    for (source, target) in sources.iter().zip(&targets) {
        let attached = create_mount_point(target).and_then(|()| source.attach(target));
        attached.map_err(about(target))?;
    }
    if in_user_namespace {
        process::drop_capabilities()?;
    }

    let points = targets.iter().map(|target| {
        let path = target.to_str().ok_or(ErrorKind::InvalidFilename)?.into();
        mounts::id_of(target).map(|id| MountPoint { path, id })
    });
    let mounted = Mounted(points.collect::<io::Result<_>>()?);
    // A nested private directory is an ordinary subdirectory.
    for name in resolved.iter().chain(&names) {
        create_private(name).map_err(about(name))?;
        if !mounted.contains(name) {
            return Err(about(name)(ErrorKind::CrossesDevices.into()));
        }
    }
    cwd.map_or(Ok(()), |cwd| reenter(&cwd, covered, &targets))?;
    Ok(mounted)
}

/// The distinct paths that are not below another one.
fn outermost(paths: &[PathBuf]) -> Vec<&Path> {
    let mut paths: Vec<&Path> = paths.iter().map(PathBuf::as_path).collect();
    paths.sort_unstable();
    paths.dedup_by(|path, previous| path.starts_with(previous));
    paths
}

/// Splits `path` into its longest existing prefix and the rest.
fn split_existing(path: &Path) -> io::Result<(&Path, &Path)> {
    let prefix = path.ancestors().find(|it| it.symlink_metadata().is_ok());
    let parts = prefix.and_then(|prefix| Some((prefix, path.strip_prefix(prefix).ok()?)));
    parts.ok_or_else(|| ErrorKind::NotFound.into())
}

/// Resolves the symbolic links in `name`, which need not exist.
fn resolve(name: &Path) -> io::Result<PathBuf> {
    let (prefix, missing) = split_existing(name)?;
    let mut path = prefix.canonicalize()?;
    if !path.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    path.extend(missing);
    if is_disallowed(&path) {
        return Err(io::Error::other(format!("it resolves to {path:?}")));
    }
    Ok(path)
}

/// Enters a new mount namespace. Returns whether that took a user namespace.
fn unshare() -> io::Result<bool> {
    let unprivileged = namespace::unshare(namespace::NEW_MOUNT).is_err();
    if unprivileged {
        namespace::unshare_user()?;
        namespace::unshare(namespace::NEW_MOUNT)?;
    }
    mounts::stop_propagation()?;
    Ok(unprivileged)
}

/// Bind mounts of `count` new directories, which share the size limit of `backing`.
fn sources(backing: &Backing, count: usize) -> io::Result<Vec<Mount>> {
    let below = |root: &Path| {
        (0..count)
            .map(|index| root.join(index.to_string()))
            .map(|path| create_private(&path).and_then(|()| Mount::bind(&path)))
            .collect()
    };
    match backing {
        Backing::Disk { root, .. } => below(root),
        Backing::Memory { bytes } => {
            // To tmpfs, 0 means unlimited.
            let size = bytes.max(&1).to_string();
            let tmpfs = Mount::tmpfs(&[(c"source", "mos-private"), (c"size", &size)])?;
            // Older kernels bind only from attached mounts. Any mount point will do.
            tmpfs.attach(Path::new("/dev"))?;
            let sources = below(&tmpfs.path());
            tmpfs.detach()?;
            sources
        }
    }
}

fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Makes sure that `target` exists in this namespace.
///
/// A parent that the job can write to must stay the real one, so the mount point is created in it.
/// It is never removed: that would unmount the directory of every other job that uses the name.
fn create_mount_point(target: &Path) -> io::Result<()> {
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

/// Looks up the working directory again, because it may still refer to a covered directory.
fn reenter(cwd: &Path, covered: CoveredCwd, targets: &[&Path]) -> io::Result<()> {
    let covering = targets.iter().find(|target| cwd.starts_with(target));
    if covering.is_some() && covered == CoveredCwd::Keep {
        return Ok(());
    }
    match (std::env::set_current_dir(cwd), covering) {
        (Err(_), Some(target)) => Err(about(target)(io::Error::other(format!(
            "that would hide the working directory {cwd:?}; start the job elsewhere"
        )))),
        // A process may inherit a working directory that it cannot look up.
        _ => Ok(()),
    }
}

fn about(name: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot make {name:?} private: {}", plain(&error)))
}

fn unavailable(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot set up a mount namespace for private directories: {}; \
         -X requires root or unprivileged user namespaces",
        plain(&error)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_and_repeated_paths_need_no_mount() {
        let paths = ["/t/in", "/t-2", "/t", "/tt/a", "/t"].map(PathBuf::from);
        assert_eq!(outermost(&paths), ["/t", "/t-2", "/tt/a"].map(Path::new));
    }
}
