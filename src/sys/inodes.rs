//! Operations on inodes that the standard library lacks.

use std::io;
use std::path::Path;

use super::errno::check;
use super::mounts::c_path;

/// Creates a FIFO or a socket file, according to the file type in `mode`.
pub fn mknod(path: &Path, mode: u32) -> io::Result<()> {
    let path = c_path(path)?;
    // SAFETY: the string is live.
    check(unsafe { libc::mknod(path.as_ptr(), mode, 0) }.into()).map(drop)
}

/// Whether `path` itself has extended attributes in the `user` namespace.
pub fn has_user_xattrs(path: &Path) -> io::Result<bool> {
    const XATTR_LIST_MAX: usize = 1 << 16;
    let (path, mut list) = (c_path(path)?, vec![0u8; XATTR_LIST_MAX]);
    // SAFETY: the string is live, and the buffer has the given length.
    let len = unsafe { libc::llistxattr(path.as_ptr(), list.as_mut_ptr().cast(), list.len()) };
    let len = match check(len as i64) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => 0,
        len => len? as usize,
    };
    let mut names = list[..len].split(|byte| *byte == 0);
    Ok(names.any(|name| name.starts_with(b"user.")))
}
