//! Mounts the exports: in a private mount namespace if possible, or else in a temporary directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::scratch::Scratch;
use crate::mrc::client::{self, Connection, Remote};
use crate::mrc::protocol::Setup;
use crate::sys::launch::plain;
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
        return Scratch::outside(targets);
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
        client::mount(Remote { connection, export }, &path, *access).map_err(|error| {
            let remedy = match in_namespace {
                true => "try --no-namespace",
                false => "have fusermount3 installed there",
            };
            failed(error, &format!("{remedy}, {ALTERNATIVE}"))
        })?;
    }
    Ok(())
}
