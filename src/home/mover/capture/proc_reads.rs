//! How a process reads of itself. Threads that looked at themselves just when they were stopped may have found that they are traced. So they
//! look once more when they are not, or where they arrive.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use crate::image::OwnFile;
use crate::migrate::tracee;
use crate::sys::tracked::copy_of_descriptor;
use crate::sys::{abi, own_files, procfs};

/// The open files in which process `pid` reads of itself.
///
/// # Errors
///
/// When it has ended.
pub fn open(pid: i32) -> io::Result<Vec<OwnFile>> {
    let own = |(fd, path): (i32, String)| {
        own_files::File::of(&path, pid)?;
        let (text, read) = told(pid, fd, &path).unwrap_or_default();
        Some(OwnFile {
            fd,
            path,
            text,
            read,
        })
    };
    Ok(procfs::fds(pid)?.into_iter().filter_map(own).collect())
}

/// What the kernel has told by a file that was read in part, and would tell on, and how much of that was read. It has the rest until another place
/// is read; of the beginning only the length counts, and roughly the form.
fn told(pid: i32, fd: i32, path: &str) -> io::Result<(Vec<u8>, u64)> {
    let mut file = File::from(copy_of_descriptor(pid, fd)?);
    let at = file.stream_position()?;
    let mut rest = Vec::new();
    if at == 0 {
        return Ok((rest, 0));
    }
    if file.read_to_end(&mut rest)? > 0 {
        file.seek(SeekFrom::Start(at))?;
    }
    let mut text = std::fs::read(path)?;
    text.resize(at as usize, b' ');
    text.append(&mut rest);
    Ok((text, at))
}

/// A thread of process `pid` has just stopped. If that was at the end of a call by which it read from the beginning who traces it, or of a
/// seek back in such a file, it is in front of that call again, and so is the file.
///
/// # Errors
///
/// When it has ended.
pub fn undo(pid: i32, tid: i32) -> io::Result<()> {
    let regs = tracee::regs(tid)?;
    // As the kernel sees the number: it may be marked.
    let nr = u64::from(regs.orig_rax as u32);
    let fd = regs.rdi as i32;
    let follows = matches!(nr, abi::SYS_READ | abi::SYS_READV);
    let begins = follows || (nr == abi::SYS_PREAD64 && regs.r10 == 0);
    // A seek generates the text too, for the next read.
    let seeks_back = nr == abi::SYS_LSEEK && regs.rdx == abi::SEEK_CUR && (regs.rsi as i64) < 0;
    if !(begins || seeks_back) || regs.rax as i64 <= 0 {
        return Ok(());
    }
    // Another thread may have closed it, and then it is not looked at again.
    let target = procfs::descriptor(pid, fd).unwrap_or_default();
    if !own_files::tells_of_tracer(&target, pid) {
        return Ok(());
    }
    if follows && !rewound(pid, fd, regs.rax).unwrap_or(false) {
        return Ok(());
    }
    if seeks_back && seek(pid, fd, regs.rax.wrapping_sub(regs.rsi)).is_err() {
        return Ok(());
    }
    tracee::set_regs(tid, &regs.repeating(nr))
}

fn seek(pid: i32, fd: i32, offset: u64) -> io::Result<u64> {
    File::from(copy_of_descriptor(pid, fd)?).seek(SeekFrom::Start(offset))
}

/// Whether the file is at its beginning again: that is where a call began which has read so many bytes. Its kernel keeps nothing of what it showed then.
fn rewound(pid: i32, fd: i32, bytes: u64) -> io::Result<bool> {
    let mut file = File::from(copy_of_descriptor(pid, fd)?);
    let from_begin = file.stream_position()? == bytes;
    if from_begin {
        file.rewind()?;
    }
    Ok(from_begin)
}

/// Calls by which a thread sends a signal to itself: it asks for its numbers, and may have others where it goes on. None of them waits.
const BY_NUMBER: [u64; 7] = [
    abi::SYS_GETPID,
    abi::SYS_GETTID,
    abi::SYS_KILL,
    abi::SYS_TKILL,
    abi::SYS_TGKILL,
    abi::SYS_RT_SIGQUEUEINFO,
    abi::SYS_RT_TGSIGQUEUEINFO,
];

/// A thread is stopped on its way into a call: it is in front of that call again, unless it had better make it.
///
/// # Errors
///
/// When it has ended.
pub fn before_call(tid: i32) -> io::Result<()> {
    let regs = tracee::regs(tid)?;
    let enters = regs.rax as i64 == -i64::from(abi::ENOSYS) && regs.orig_rax as i32 != -1;
    match enters && !BY_NUMBER.contains(&regs.orig_rax) {
        true => tracee::set_regs(tid, &regs.repeating(regs.orig_rax)),
        false => Ok(()),
    }
}
