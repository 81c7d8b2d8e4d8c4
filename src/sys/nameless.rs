//! Files that no name leads to, and whose rights are used to make them.

use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::unix::{check, euid, random_u64};

/// A new file in this directory, for reading and writing.
///
/// # Errors
///
/// Those of making files there.
pub fn create(dir: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    match options.clone().custom_flags(libc::O_TMPFILE).open(dir) {
        // Not every file system can do that.
        Err(error) if has_none(&error) => {}
        result => return result,
    }
    let path = dir.join(format!("mos-{:016x}", random_u64()));
    let file = options.create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

fn has_none(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EOPNOTSUPP | libc::EISDIR | libc::EINVAL)
    )
}

/// Whether the files of this directory are in memory only.
pub fn is_in_memory(dir: &Path) -> io::Result<bool> {
    let dir = File::open(dir)?;
    // SAFETY: the kernel writes a `statfs`, which is plain numbers, and outlives the call.
    let facts = unsafe {
        let mut facts: libc::statfs = std::mem::zeroed();
        check(libc::fstatfs(dir.as_raw_fd(), &raw mut facts))?;
        facts
    };
    Ok(facts.f_type == libc::TMPFS_MAGIC)
}

/// The bytes that an ordinary user can still write in `directory`, if its filesystem states a size.
pub(crate) fn available(directory: &Path) -> Option<u64> {
    let status = rustix::fs::statvfs(directory).ok()?;
    (status.f_blocks > 0).then(|| status.f_bavail.saturating_mul(status.f_frsize))
}

/// Bytes that can still be written to the file system of this file, if it says so.
pub fn room(file: &File) -> Option<u64> {
    // SAFETY: the kernel writes a `statvfs`, which is plain numbers, and outlives the call.
    let facts = unsafe {
        let mut facts: libc::statvfs = std::mem::zeroed();
        check(libc::fstatvfs(file.as_raw_fd(), &raw mut facts)).ok()?;
        facts
    };
    (facts.f_blocks > 0).then(|| facts.f_bfree.saturating_mul(facts.f_frsize))
}

/// Waits until no other process has this file for itself, and has it from then on: until this process ends, or closes any descriptor
/// of it. Who shares the open file with others is told from them all the same.
///
/// # Errors
///
/// When the file system has no locks.
pub fn have(file: &File) -> io::Result<()> {
    // SAFETY: a `flock` is plain numbers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as i16;
    lock.l_whence = libc::SEEK_SET as i16;
    loop {
        // SAFETY: `lock` outlives the call; all of the file is meant by length 0.
        let locked = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLKW, &raw const lock) };
        match check(locked) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Does something with files with the rights of user `uid`; of this process's user where they are the same.
///
/// # Errors
///
/// `PermissionDenied` when this process cannot act for others.
pub fn as_user<T>(uid: u32, action: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    if uid == euid() {
        return action();
    }
    // SAFETY: takes no pointers; concerns this thread only, and is undone below.
    let is = unsafe {
        libc::setfsuid(uid);
        // An impossible user changes nothing, and tells whose rights there are.
        libc::setfsuid(u32::MAX)
    };
    let result = if is as u32 == uid {
        action()
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    };
    // SAFETY: as above.
    unsafe { libc::setfsuid(euid()) };
    result
}

/// A file in memory that is a program, which can be executed by its descriptor: nobody has it open for writing.
///
/// # Errors
///
/// When memory or descriptors have run out.
pub fn program(name: &CStr, bytes: &[u8]) -> io::Result<File> {
    // Systems may want it said that something is executed from it; kernels before 6.3 do not know how.
    let make = |flags| {
        // SAFETY: `name` is a C string.
        check(unsafe { libc::memfd_create(name.as_ptr(), flags) })
    };
    let fd = make(libc::MFD_CLOEXEC | libc::MFD_EXEC).or_else(|_| make(libc::MFD_CLOEXEC))?;
    // SAFETY: a new descriptor that nobody else owns.
    let mut file = unsafe { File::from_raw_fd(fd) };
    file.write_all(bytes)?;
    File::open(format!("/proc/self/fd/{fd}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn one_process_has_it() {
        let file = create(&std::env::temp_dir()).unwrap();
        have(&file).unwrap();
        have(&file).unwrap();
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        let script = "import fcntl, sys\nf = open(sys.argv[1], 'r+')\ntry:\n    fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB)\nexcept OSError:\n    sys.exit(7)";
        let tried = std::process::Command::new("python3")
            .args(["-c", script, &path])
            .status();
        assert!(tried.is_err() || tried.unwrap().code() == Some(7));
    }

    #[test]
    fn a_new_file_has_no_name_and_its_makers_rights() {
        let file = create(&std::env::temp_dir()).unwrap();
        let metadata = file.metadata().unwrap();
        assert_eq!((metadata.nlink(), metadata.uid()), (0, euid()));
        assert!(room(&file).is_none_or(|bytes| bytes > 0));
        assert!(create(Path::new("/nonexistent")).is_err());
        let nobody = 65534;
        let made = as_user(nobody, || create(&std::env::temp_dir()));
        match (euid(), made) {
            (0, Ok(file)) => assert_eq!(file.metadata().unwrap().uid(), nobody),
            (0, Err(error)) => panic!("{error}"),
            (uid, made) => assert_eq!(made.is_ok(), uid == nobody),
        }
        assert_eq!(
            create(&std::env::temp_dir())
                .unwrap()
                .metadata()
                .unwrap()
                .uid(),
            euid()
        );
    }
}
