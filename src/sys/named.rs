//! Calls that name files, made for another process under other names.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;

use super::errno::check;
use super::mem;

/// What becomes of a call that names a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Does {
    /// It opens the file: [`open`].
    Open,
    /// Anything else with files and directories: [`make`].
    Other,
    /// It reads a symbolic link.
    ReadLink,
    /// It makes a symbolic link, a device or the like.
    Special,
    /// It is about extended attributes.
    Attributes,
}

/// What an argument points to, besides names: which one, and how many bytes.
#[derive(Clone, Copy, Debug)]
struct Data(usize, usize);

/// One call.
#[derive(Clone, Copy, Debug)]
pub struct Named {
    pub nr: u64,
    pub does: Does,
    /// Which arguments are names. A name that begins with a slash makes the directory in front of it meaningless.
    pub names: &'static [usize],
    reads: Option<Data>,
    stores: Option<Data>,
}

const fn call(nr: libc::c_long, names: &'static [usize]) -> Named {
    Named {
        nr: nr as u64,
        does: Does::Other,
        names,
        reads: None,
        stores: None,
    }
}

impl Named {
    const fn does(self, does: Does) -> Named {
        Named { does, ..self }
    }

    const fn reads(self, at: usize, len: usize) -> Named {
        let reads = Some(Data(at, len));
        Named { reads, ..self }
    }

    const fn stores(self, at: usize, len: usize) -> Named {
        let stores = Some(Data(at, len));
        Named { stores, ..self }
    }

    /// Which argument is the directory that a name belongs to which does not begin with a slash; `None`: the call knows the working directory only.
    pub fn directory_of(&self, name: usize) -> Option<usize> {
        let plain = [libc::SYS_rename, libc::SYS_link, libc::SYS_symlink];
        name.checked_sub(1)
            .filter(|_| !plain.contains(&(self.nr as libc::c_long)))
    }
}

const STAT: usize = size_of::<libc::stat>();
const STATX: usize = size_of::<libc::statx>();
const STATFS: usize = size_of::<libc::statfs>();
const TIMES: usize = 2 * size_of::<libc::timespec>();
const UTIME: usize = size_of::<libc::utimbuf>();
/// The longest of them.
const LONGEST: usize = STATX;

/// All that programs make of files by their names, but for the execution of programs.
pub const CALLS: &[Named] = &[
    call(libc::SYS_open, &[0]).does(Does::Open),
    call(libc::SYS_creat, &[0]).does(Does::Open),
    call(libc::SYS_openat, &[1]).does(Does::Open),
    call(libc::SYS_openat2, &[1]).does(Does::Open),
    call(libc::SYS_stat, &[0]).stores(1, STAT),
    call(libc::SYS_lstat, &[0]).stores(1, STAT),
    call(libc::SYS_newfstatat, &[1]).stores(2, STAT),
    call(libc::SYS_statx, &[1]).stores(4, STATX),
    call(libc::SYS_statfs, &[0]).stores(1, STATFS),
    call(libc::SYS_access, &[0]),
    call(libc::SYS_faccessat, &[1]),
    call(libc::SYS_faccessat2, &[1]),
    call(libc::SYS_unlink, &[0]),
    call(libc::SYS_unlinkat, &[1]),
    call(libc::SYS_rmdir, &[0]),
    call(libc::SYS_mkdir, &[0]),
    call(libc::SYS_mkdirat, &[1]),
    call(libc::SYS_rename, &[0, 1]),
    call(libc::SYS_renameat, &[1, 3]),
    call(libc::SYS_renameat2, &[1, 3]),
    call(libc::SYS_link, &[0, 1]),
    call(libc::SYS_linkat, &[1, 3]),
    call(libc::SYS_truncate, &[0]),
    call(libc::SYS_chmod, &[0]),
    call(libc::SYS_fchmodat, &[1]),
    call(SYS_FCHMODAT2, &[1]),
    call(libc::SYS_chown, &[0]),
    call(libc::SYS_lchown, &[0]),
    call(libc::SYS_fchownat, &[1]),
    call(libc::SYS_utime, &[0]).reads(1, UTIME),
    call(libc::SYS_utimes, &[0]).reads(1, TIMES),
    call(libc::SYS_futimesat, &[1]).reads(2, TIMES),
    call(libc::SYS_utimensat, &[1]).reads(2, TIMES),
    call(libc::SYS_readlink, &[0]).does(Does::ReadLink),
    call(libc::SYS_readlinkat, &[1]).does(Does::ReadLink),
    call(libc::SYS_symlink, &[1]).does(Does::Special),
    call(libc::SYS_symlinkat, &[2]).does(Does::Special),
    call(libc::SYS_mknod, &[0]).does(Does::Special),
    call(libc::SYS_mknodat, &[1]).does(Does::Special),
    call(libc::SYS_getxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_lgetxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_setxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_lsetxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_listxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_llistxattr, &[0]).does(Does::Attributes),
    call(libc::SYS_removexattr, &[0]).does(Does::Attributes),
    call(libc::SYS_lremovexattr, &[0]).does(Does::Attributes),
];

/// Linux 6.6.
const SYS_FCHMODAT2: libc::c_long = 452;

/// Which of them a call is.
pub fn find(nr: u64) -> Option<&'static Named> {
    CALLS.iter().find(|call| call.nr == nr)
}

/// How a call opens its file: flags and mode.
///
/// # Errors
///
/// `EFAULT` when that is in memory that process `pid` does not have.
pub fn flags(pid: i32, call: &Named, args: &[u64; 6]) -> io::Result<(i32, u32)> {
    let (flags, mode) = match call.nr as libc::c_long {
        libc::SYS_open => (args[1], args[2]),
        libc::SYS_creat => (
            (libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC) as u64,
            args[1],
        ),
        libc::SYS_openat2 => {
            let how = mem::read_vec(pid, args[2], 2 * size_of::<u64>())?;
            (mem::word64(&how, 0), mem::word64(&how, 8))
        }
        _ => (args[2], args[3]),
    };
    Ok((flags as i32, mode as u32))
}

/// Whether the descriptor of a file that is opened so is closed when its process executes a program.
pub fn closes_on_exec(flags: i32) -> bool {
    flags & libc::O_CLOEXEC != 0
}

/// Opens a file as another process wants it. With `O_PATH` it can be read, too: the kernel gives no other process a descriptor that only names a file.
///
/// # Errors
///
/// Those of `open`.
pub fn open(name: &CString, (flags, mode): (i32, u32)) -> io::Result<File> {
    let flags = match flags & libc::O_PATH {
        0 => flags,
        _ => flags & (libc::O_DIRECTORY | libc::O_NOFOLLOW),
    };
    let flags = flags | libc::O_CLOEXEC | libc::O_NOCTTY;
    // SAFETY: the name is a C string.
    let fd = check(i64::from(unsafe { libc::open(name.as_ptr(), flags, mode) }))?;
    // SAFETY: a new descriptor that nobody else owns.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}

/// Makes a call of process `pid` with these names in place of its own. What it stores goes to the process.
///
/// # Errors
///
/// Those of the call; `EINVAL` where it has not so many names, or a file is to be opened.
pub fn make(pid: i32, call: &Named, mut args: [u64; 6], names: &[CString]) -> io::Result<i64> {
    if call.does != Does::Other || names.len() != call.names.len() {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    for (at, name) in call.names.iter().zip(names) {
        args[*at] = name.as_ptr() as u64;
    }
    let mut data = [0_u8; LONGEST];
    if let Some(Data(at, len)) = call.reads
        && args[at] != 0
    {
        mem::read_exact(pid, args[at], &mut data[..len])?;
        args[at] = data.as_ptr() as u64;
    }
    let theirs = call.stores.map(|Data(at, len)| {
        let theirs = std::mem::replace(&mut args[at], data.as_mut_ptr() as u64);
        (theirs, len)
    });
    let [a, b, c, d, e, f] = args;
    // SAFETY: of the calls in the table, all pointers are those that it lists. They lead to C strings and to `data`, which is as long as what
    // each of them reads or stores, and all outlive the call.
    let result = check(unsafe { libc::syscall(call.nr as libc::c_long, a, b, c, d, e, f) })?;
    if let Some((theirs, len)) = theirs {
        mem::write_all(pid, theirs, &data[..len])?;
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn calls_are_made_under_other_names() {
        let name = |text: &str| CString::new(text).unwrap();
        let pid = std::process::id() as i32;
        let mut stat = [0_u8; STAT];
        let args = [0, stat.as_mut_ptr() as u64, 0, 0, 0, 0];
        let call = find(libc::SYS_stat as u64).unwrap();
        assert_eq!(make(pid, call, args, &[name("/proc")]).unwrap(), 0);
        let mode = mem::word32(&std::hint::black_box(stat), 24);
        assert_eq!(mode & libc::S_IFMT, libc::S_IFDIR);
        let errno = |names: &[CString]| make(pid, call, args, names).unwrap_err().raw_os_error();
        assert_eq!(errno(&[name("/no such")]), Some(libc::ENOENT));
        assert_eq!(errno(&[]), Some(libc::EINVAL));
        let opens = find(libc::SYS_creat as u64).unwrap();
        let (flags, mode) = flags(pid, opens, &[0, 0o600, 0, 0, 0, 0]).unwrap();
        assert!(flags & libc::O_CREAT != 0 && mode == 0o600 && !closes_on_exec(flags));
        assert!(open(&name("/proc/self/exe"), (0, 0)).is_ok());
        let place = libc::O_PATH | libc::O_CREAT | libc::O_DIRECTORY;
        let read = open(&name("/proc"), (place, 0)).unwrap().read(&mut [0]);
        assert_eq!(read.unwrap_err().raw_os_error(), Some(libc::EISDIR));
        assert!(open(&name("/proc/self/exe"), (place, 0)).is_err());
    }
}
