//! Stores code that is part of this binary in files that other programs can load.

use std::env;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::applets::common::named;
use crate::sys::unix;

/// Returns the path of a file with these contents, alone in its directory. Each version has its own
/// path, so an upgrade does not affect running jobs or checkpoints.
pub fn store(name: &str, contents: &[u8]) -> io::Result<PathBuf> {
    let variable = |name| env::var_os(name).map(PathBuf::from);
    let version = format!("{:08x}", crc32fast::hash(contents));
    let cached = variable("XDG_CACHE_HOME")
        .or_else(|| Some(variable("HOME")?.join(".cache")))
        .filter(|cache| {
            // Under sudo, HOME may be another user's.
            let nearest = cache.ancestors().find_map(|it| it.metadata().ok());
            nearest.is_some_and(|it| it.uid() == unix::euid())
        })
        .and_then(|cache| store_in(&cache.join("mos").join(&version), name, contents).ok());
    if let Some(file) = cached {
        return Ok(file);
    }
    let directory = env::temp_dir().join(format!("mos-{}-{version}", unix::euid()));
    store_in(&directory, name, contents).map_err(|error| {
        let error = named(&directory, error);
        io::Error::other(format!(
            "cannot store {name}: {error}; set XDG_CACHE_HOME to a directory of your own"
        ))
    })
}

fn store_in(directory: &Path, name: &str, contents: &[u8]) -> io::Result<PathBuf> {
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
    Ok(file)
}
