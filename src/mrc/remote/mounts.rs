//! Mounts the exports: in a private mount namespace if possible, or else in a temporary directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::scratch::Scratch;
use crate::mrc::client::{self, Connection, Owners, Remote};
use crate::mrc::protocol::{Alias, Setup};
use crate::mrc::{Access, identity_at};
use crate::sys::launch::plain;
use crate::sys::mounts::Mount;
use crate::sys::unix::{self, Ended};
use crate::sys::{mount_points, process};

const ALTERNATIVE: &str = "or make the host a cluster node with \"mos up\", which needs no FUSE";

/// Decides where to mount, and enters the namespace. The process must be single-threaded.
pub fn prepare(setup: &Setup) -> io::Result<Scratch> {
    if let Err(error) = File::options().read(true).write(true).open("/dev/fuse") {
        return Err(io::Error::other(format!(
            "cannot open /dev/fuse: {}; have FUSE enabled there, {ALTERNATIVE}",
            plain(&error)
        )));
    }
    let targets: Vec<PathBuf> = setup.mounts.iter().map(|(path, _)| path.into()).collect();
    if setup.use_namespace && can_unshare()? {
        mount_points::unshare()?;
        let synonyms = setup.synonyms.iter().map(|it| PathBuf::from(&it.path));
        return Scratch::outside(targets.into_iter().chain(synonyms).collect());
    }
    if let Some(Alias { original, path, .. }) = setup.overlaps.first() {
        return Err(io::Error::other(format!(
            "{original:?} and {path:?} would be the same directory, which is unsafe without a \
             namespace; export directories that do not overlap"
        )));
    }
    // fusermount3 runs as root, which may not look into a user's FUSE mount.
    if let Some([outer, inner]) = targets.windows(2).find(|it| it[1].starts_with(&it[0])) {
        return Err(io::Error::other(format!(
            "cannot mount {inner:?} inside {outer:?} without a namespace; \
             choose another path with -d DIR=TARGET_DIR"
        )));
    }
    let scratch = Scratch::containing(targets)?;
    if setup.use_namespace {
        let warning = "mrc: warning: the target forbids user namespaces, so absolute paths of \
                       exported files need the prefix $MRC_ROOT (--no-namespace hides this warning)\n";
        io::stderr().write_all(warning.as_bytes())?;
    }
    Ok(scratch)
}

/// Tries it in a child. AppArmor may permit a user namespace but no mounts, and it cannot be left.
fn can_unshare() -> io::Result<bool> {
    let child = process::fork(|| mount_points::unshare().is_err().into())?;
    Ok(matches!(
        unix::reap(child, true)?,
        Some((_, Ended::Exited(0)))
    ))
}

pub fn mount_all(setup: &Setup, scratch: &Scratch, connection: &Arc<Connection>) -> io::Result<()> {
    let in_namespace = scratch.mount_root().is_none();
    let owners = Arc::new(Owners::new(setup.launcher.clone()));
    let mut mounted = Vec::new();
    for (export, (target, access)) in setup.mounts.iter().enumerate() {
        let path = scratch.locate(Path::new(target));
        let failed = |error, advice: &str| {
            io::Error::other(format!(
                "cannot mount {target:?}: {}; {advice}",
                plain(&error).trim_end()
            ))
        };
        let created = match in_namespace {
            true => mount_points::create_mount_point(&path),
            false => fs::create_dir_all(&path),
        };
        created
            .and_then(|()| File::open(&path))
            .map_err(|error| failed(error, "choose another path with -d DIR=TARGET_DIR"))?;
        let connection = Arc::clone(connection);
        client::mount(
            Remote { connection, export },
            Arc::clone(&owners),
            &path,
            *access,
        )
        .map_err(|error| {
            let remedy = match in_namespace {
                true => "try --no-namespace",
                false => "have fusermount3 installed there",
            };
            failed(error, &format!("{remedy}, {ALTERNATIVE}"))
        })?;
        if in_namespace {
            mounted.push((path.canonicalize()?, identity_at(&path)));
        }
    }
    if let Some((path, _)) = (mounted.iter()).find(|(path, id)| identity_at(path) != *id) {
        return Err(io::Error::other(format!(
            "because of a symbolic link there, another export would hide the one at {path:?}; \
             choose another path with -d DIR=TARGET_DIR"
        )));
    }
    if in_namespace {
        mount_aliases(setup, &Vec::from_iter(mounted.into_iter().map(|it| it.0)))?;
    }
    Ok(())
}

fn mount_aliases(setup: &Setup, exports: &[PathBuf]) -> io::Result<()> {
    for alias in setup.overlaps.iter().chain(&setup.synonyms) {
        // A path that does not exist cannot lead to the wrong file.
        if let Err(error) = bind(alias, exports)
            && Path::new(&alias.path).exists()
        {
            let Alias { original, path, .. } = alias;
            return Err(io::Error::other(format!(
                "cannot also mount {original:?} at {path:?}: {}; \
                 choose another path with -d DIR=TARGET_DIR",
                plain(&error)
            )));
        }
    }
    Ok(())
}

/// The `exports` below the new mount stay visible.
fn bind(alias: &Alias, exports: &[PathBuf]) -> io::Result<()> {
    let (original, path) = (Path::new(&alias.original), Path::new(&alias.path));
    // The target may have the same symbolic link as the launcher.
    if identity_at(original) == identity_at(path) {
        return Ok(());
    }
    mount_points::create_mount_point(path)?;
    let path = path.canonicalize()?;
    let mut covered = Vec::new();
    for export in exports
        .iter()
        .filter(|it| it.starts_with(&path) && **it != path)
    {
        covered.push((export, Mount::bind(export)?));
    }
    let mount = Mount::bind(original)?;
    mount.attach(&path)?;
    if alias.access == Access::ReadOnly {
        mount.make_read_only()?;
    }
    for (export, mount) in covered {
        mount_points::create_mount_point(export)?;
        mount.attach(export)?;
    }
    Ok(())
}
