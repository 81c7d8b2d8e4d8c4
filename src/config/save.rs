//! Writing files so that nobody ever reads half of one.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use super::ConfigError;

/// Replaces `file` by one with this text; its directory is made if need be. `mode` is that of a new file, whatever the umask: users' tools
/// read what an administrator with a strict one has written. An older file's owner and mode stay, but for what nobody but the owner may
/// read.
///
/// # Errors
///
/// Names the file and why it cannot be written; then the old one is still there.
pub fn save(file: &Path, text: &str, mode: u32) -> Result<(), ConfigError> {
    try_save(file, text, mode)
        .map_err(|error| ConfigError::new(file, 0, format!("cannot be written: {error}")))
}

/// Removes `file`, if it is there.
///
/// # Errors
///
/// As [`save`].
pub fn remove(file: &Path) -> Result<(), ConfigError> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ConfigError::new(
            file,
            0,
            format!("cannot be removed: {error}"),
        )),
        _ => Ok(()),
    }
}

fn try_save(file: &Path, text: &str, mode: u32) -> io::Result<()> {
    // Where a link leads is what the administrator wants changed.
    let file = std::fs::canonicalize(file).unwrap_or_else(|_| file.to_path_buf());
    if file.metadata().is_ok_and(|found| !found.is_file()) {
        // Root could so replace /dev/null.
        return Err(io::Error::other("not a regular file"));
    }
    let dir = file.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(dir)?;
    remove_unfinished(dir, &file);
    let fresh = fresh_name(&file, std::process::id());
    let mut options = OpenOptions::new();
    let mut out = options
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&fresh)?;
    let written = keep_rights(&out, &file, mode)
        .and_then(|()| out.write_all(text.as_bytes()))
        .and_then(|()| out.sync_all())
        .and_then(|()| std::fs::rename(&fresh, &file));
    match written {
        // The file is there; that the directory cannot be flushed (some file systems) takes nothing from it.
        Ok(()) => {
            let _ = File::open(dir).and_then(|dir| dir.sync_all());
            Ok(())
        }
        Err(error) => {
            let _ = std::fs::remove_file(&fresh);
            Err(error)
        }
    }
}

/// Gives a new file owner and mode of the one whose place it takes.
fn keep_rights(fresh: &File, old: &Path, mode: u32) -> io::Result<()> {
    let Ok(old) = std::fs::metadata(old) else {
        return fresh.set_permissions(Permissions::from_mode(mode));
    };
    // Who may write here, but is not the owner, becomes it.
    let _ = fchown(fresh, Some(old.uid()), Some(old.gid()));
    let secret = mode & 0o077 == 0;
    let mode = if secret { mode } else { old.mode() & 0o777 };
    fresh.set_permissions(Permissions::from_mode(mode))
}

/// A name in the same directory that readers of the directory pass over.
fn fresh_name(file: &Path, pid: u32) -> PathBuf {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    file.with_file_name(format!(".{name}.{pid}"))
}

/// Removes what was left by those that were killed while they wrote, and by an earlier process of our number.
fn remove_unfinished(dir: &Path, file: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let pid = path.extension().and_then(|end| end.to_str()?.parse().ok());
        if let Some(pid) = pid
            && path == fresh_name(file, pid)
            && (pid == std::process::id() || !Path::new(&format!("/proc/{pid}")).exists())
        {
            let _ = std::fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_killed_writer_left_is_removed() {
        let dir =
            std::env::temp_dir().join(format!("mos-left-{:x}", crate::sys::unix::random_u64()));
        let file = dir.join("map");
        let running = fresh_name(&file, std::os::unix::process::parent_id());
        std::fs::create_dir(&dir).unwrap();
        for left in [
            &fresh_name(&file, u32::MAX),
            &running,
            &dir.join(".map.old"),
        ] {
            std::fs::write(left, "half").unwrap();
        }
        save(&file, "whole", 0o644).unwrap();
        let mut names: Vec<_> = std::fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        names.sort();
        let mut wanted = [running, dir.join(".map.old"), file];
        wanted.sort();
        assert_eq!(names, wanted);
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn only_a_regular_file_is_replaced() {
        let name = format!("mos-socket-{:x}", crate::sys::unix::random_u64());
        let file = std::env::temp_dir().join(name);
        std::os::unix::net::UnixListener::bind(&file).unwrap();
        let saved = save(&file, "text", 0o644);
        std::fs::remove_file(&file).unwrap();
        assert!(
            saved
                .unwrap_err()
                .to_string()
                .contains("not a regular file")
        );
    }

    #[test]
    fn an_older_files_mode_stays_but_not_a_secrets() {
        let dir =
            std::env::temp_dir().join(format!("mos-save-{:x}", crate::sys::unix::random_u64()));
        let file = dir.join("file");
        let mode = || std::fs::metadata(&file).unwrap().mode() & 0o777;
        save(&file, "a", 0o644).unwrap();
        assert_eq!(mode(), 0o644);
        std::fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        save(&file, "b", 0o644).unwrap();
        assert_eq!(mode(), 0o640);
        save(&file, "c", 0o600).unwrap();
        assert_eq!(mode(), 0o600);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "c");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
