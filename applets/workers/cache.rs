//! Stores code that is part of this binary in files that other programs can load.

use std::env;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::applets::common::named;
use crate::sys::unix;

/// A name and contents.
pub type File = (&'static str, &'static [u8]);

/// Returns a directory with just these files. Each version has its own, so an upgrade does not
/// affect running jobs or checkpoints.
pub fn store(files: &[File]) -> io::Result<PathBuf> {
    let mut hasher = crc32fast::Hasher::new();
    files
        .iter()
        .for_each(|(_, contents)| hasher.update(contents));
    let store_all = |directory: &Path| {
        let stored = files.iter().try_for_each(|file| store_in(directory, *file));
        stored.map(|()| directory.to_owned())
    };
    let variable = |name| env::var_os(name).map(PathBuf::from);
    let version = format!("{:08x}", hasher.finalize());
    let cached = variable("XDG_CACHE_HOME")
        .or_else(|| Some(variable("HOME")?.join(".cache")))
        .filter(|cache| {
            // Under sudo, HOME may be another user's.
            let nearest = cache.ancestors().find_map(|it| it.metadata().ok());
            nearest.is_some_and(|it| it.uid() == unix::euid())
        })
        .and_then(|cache| store_all(&cache.join("mos").join(&version)).ok());
    if let Some(directory) = cached {
        return Ok(directory);
    }
    let directory = env::temp_dir().join(format!("mos-{}-{version}", unix::euid()));
    store_all(&directory).map_err(|error| {
        let (name, error) = (files[0].0, named(&directory, error));
        io::Error::other(format!(
            "cannot store {name}: {error}; set XDG_CACHE_HOME to a directory of your own"
        ))
    })
}

fn store_in(directory: &Path, (name, contents): File) -> io::Result<()> {
    let bytes = directory.as_os_str().as_bytes();
    if directory.is_relative() || bytes.iter().any(|byte| b": ".contains(byte)) {
        return Err(io::Error::other("the name cannot be used in a search path"));
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let found = directory.symlink_metadata()?;
    if found.uid() != unix::euid() || found.mode() & 0o022 != 0 {
        return Err(io::Error::other("another user can write to it"));
    }
    let file = directory.join(name);
    if !fs::read(&file).is_ok_and(|stored| stored == contents) {
        let partial = directory.join(format!(".{:x}", unix::random_u64()));
        (OpenOptions::new().write(true).create_new(true).mode(0o700))
            .open(&partial)
            .and_then(|mut new| new.write_all(contents))
            .and_then(|()| fs::rename(&partial, &file))
            .inspect_err(|_| drop(fs::remove_file(&partial)))?;
    }
    if name.ends_with(".so") {
        // A library cannot be loaded from a `noexec` mount.
        rustix::fs::access(&file, rustix::fs::Access::EXEC_OK)?;
    }
    Ok(())
}
