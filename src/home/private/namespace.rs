//! Moves mosrun into a mount namespace that has the private directories.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::storage::Backing;
use super::{Directories, MAX_FRAME, MountPoint, Mounted, filter, is_disallowed};
use crate::sys::launch::plain;
use crate::sys::mount_points::{create_mount_point, split_existing, unshare};
use crate::sys::mounts::{self, Mount};
use crate::sys::process;
use crate::sys::seccomp::Rule;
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
    let mounted = Mounted(points.collect::<io::Result<_>>()?, Default::default());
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
