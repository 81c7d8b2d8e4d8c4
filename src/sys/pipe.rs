//! What is in a pipe, without taking it out.

use std::ffi::CStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::errno::check;

/// One end of a pipe that another process has, by its name in `/proc`, for reading and writing.
///
/// # Errors
///
/// Those of `open`.
pub fn both_ends(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options.custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC);
    options.open(path)
}

/// Makes a pipe that has a name.
///
/// # Errors
///
/// Those of `mkfifo`.
pub fn make_named(name: &CStr) -> io::Result<()> {
    // SAFETY: `name` is a C string.
    check(i64::from(unsafe { libc::mkfifo(name.as_ptr(), 0o600) })).map(drop)
}

/// How much a pipe can hold.
///
/// # Errors
///
/// Where it is none.
pub fn room(pipe: &File) -> io::Result<u64> {
    // SAFETY: takes no pointers.
    let room = unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_GETPIPE_SZ) };
    check(i64::from(room)).map(|room| room as u64)
}

/// Makes room for at least so much, if this user may have that.
pub fn make_room(pipe: &impl AsRawFd, bytes: u64) {
    // SAFETY: takes no pointers. Less is no error here: what does not fit is found when it is written.
    unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, bytes as i32) };
}

/// What has been written to a pipe and not yet been read, which nobody may do meanwhile.
///
/// # Errors
///
/// Where there is no other pipe for a copy.
pub fn contents(pipe: &File) -> io::Result<Vec<u8>> {
    let mut there: libc::c_int = 0;
    // SAFETY: the kernel writes one `int`.
    let asked = unsafe { libc::ioctl(pipe.as_raw_fd(), libc::FIONREAD, &raw mut there) };
    check(i64::from(asked))?;
    let mut bytes = vec![0; there as usize];
    if bytes.is_empty() {
        return Ok(bytes);
    }
    let mut ends = [0; 2];
    // SAFETY: `ends` has room for two descriptors.
    check(i64::from(unsafe {
        libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC)
    }))?;
    // SAFETY: both were made just now, and nobody else has them.
    let [mut from, to] = ends.map(|end| unsafe { File::from_raw_fd(end) });
    make_room(&to, room(pipe)?);
    let (source, target) = (pipe.as_raw_fd(), to.as_raw_fd());
    // SAFETY: takes no pointers.
    let copied =
        check(unsafe { libc::tee(source, target, bytes.len(), libc::SPLICE_F_NONBLOCK) } as i64)?;
    if copied as usize != bytes.len() {
        return Err(io::Error::other("a pipe holds too much data to copy"));
    }
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn what_is_in_a_pipe_stays_there() {
        let (mut from, mut to) = io::pipe().unwrap();
        let path = format!("/proc/self/fd/{}", from.as_raw_fd());
        let look = || contents(&both_ends(Path::new(&path)).unwrap()).unwrap();
        assert_eq!(look(), b"");
        let text: Vec<u8> = (0..50_000).map(|at| (at % 251) as u8).collect();
        to.write_all(&text).unwrap();
        assert_eq!(look(), text);
        let mut read = vec![0; text.len()];
        from.read_exact(&mut read).unwrap();
        assert_eq!((read, look()), (text, Vec::new()));
    }
}
