//! Memory of another process.

mod arena;

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use super::errno::{check, is_gone};
use super::lent;
use super::looks::noted;
use super::procfs::living;
use super::ptrace;

pub(crate) use arena::{Advice, Arena};

/// Room for contents of pages on their way. It begins in the middle of a page: many processors copy three times slower to an address that
/// lies a few bytes behind the source's, both counted in their pages, and allocators put large rooms just there.
pub struct Buffer {
    room: Vec<u8>,
    at: usize,
    len: usize,
}

impl Buffer {
    /// One of `len` bytes.
    pub fn new(len: usize) -> Buffer {
        const PAGE: usize = 4096;
        let room = vec![0; len + PAGE];
        let at = (PAGE + PAGE / 2 - room.as_ptr().addr() % PAGE) % PAGE;
        Buffer { room, at, len }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.room[self.at..][..self.len]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.room[self.at..][..self.len]
    }
}

/// The kernel's limit on the ranges of one transfer.
const MAX_RANGES: usize = 1024;

/// The 32-bit word at byte `at`, which `bytes` must hold.
pub fn word32(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

/// The 64-bit word at byte `at`, which `bytes` must hold.
pub fn word64(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

/// Reads memory of `pid` at `addr` into `buf`; gives how much could be read before something unreadable came.
pub fn read(pid: i32, addr: u64, buf: &mut [u8]) -> io::Result<usize> {
    let local = libc::iovec {
        iov_base: buf.as_mut_ptr().cast(),
        iov_len: buf.len(),
    };
    let remote = libc::iovec {
        iov_base: addr as *mut _,
        iov_len: buf.len(),
    };
    // SAFETY: the kernel writes at most `buf.len()` bytes into `buf`; `remote` is an address of the other process.
    transfer(pid, |pid| unsafe {
        libc::process_vm_readv(pid, &raw const local, 1, &raw const remote, 1, 0)
    })
}

/// Makes a transfer with the memory of process `pid`, by another thread of it where its first one has ended; gives how many bytes it was.
fn transfer(pid: i32, make: impl Fn(i32) -> libc::ssize_t) -> io::Result<usize> {
    let make = |pid| lent::traces(pid, || check(make(pid) as i64), drop);
    let made = make(pid);
    let other = match &made {
        Err(error) if is_gone(error) => living(pid),
        _ => pid,
    };
    let made = if other == pid { made } else { make(other) };
    Ok(made? as usize)
}

/// Reads all of `buf`; `EFAULT` when a part cannot be read.
pub fn read_exact(pid: i32, addr: u64, buf: &mut [u8]) -> io::Result<()> {
    complete(read(pid, addr, buf)?, buf.len())
}

/// Reads `len` bytes; `EFAULT` when a part cannot be read.
pub fn read_vec(pid: i32, addr: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::with_capacity(len);
    let local = libc::iovec {
        iov_base: bytes.as_mut_ptr().cast(),
        iov_len: len,
    };
    let remote = libc::iovec {
        iov_base: addr as *mut _,
        iov_len: len,
    };
    // SAFETY: the kernel writes at most `len` bytes into what was reserved; `remote` is an address of the other process.
    let n = transfer(pid, |pid| unsafe {
        libc::process_vm_readv(pid, &raw const local, 1, &raw const remote, 1, 0)
    })?;
    // SAFETY: the kernel has filled so many bytes.
    unsafe { bytes.set_len(n) };
    complete(n, len)?;
    Ok(bytes)
}

/// Reads a 64-bit word of a process.
pub(crate) fn read_word(pid: i32, addr: u64) -> io::Result<u64> {
    Ok(word64(&read_vec(pid, addr, 8)?, 0))
}

/// Writes `data` into memory of `pid` that is writable to it; gives how much could be written.
pub fn write(pid: i32, addr: u64, data: &[u8]) -> io::Result<usize> {
    noted(|| write_once(pid, addr, data))
}

fn write_once(pid: i32, addr: u64, data: &[u8]) -> io::Result<usize> {
    if lent::is_held() {
        // What was written cannot be taken back: it must be certain before whose memory it is.
        return match ProcMem::open(pid)?.file.write_at(data, addr) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                Err(io::Error::from_raw_os_error(libc::EFAULT))
            }
            written => written,
        };
    }
    let local = libc::iovec {
        iov_base: data.as_ptr().cast_mut().cast(),
        iov_len: data.len(),
    };
    let remote = libc::iovec {
        iov_base: addr as *mut _,
        iov_len: data.len(),
    };
    // SAFETY: the kernel only reads from `data`; `remote` is an address of the other process.
    transfer(pid, |pid| unsafe {
        libc::process_vm_writev(pid, &raw const local, 1, &raw const remote, 1, 0)
    })
}

/// Writes all of `data`; `EFAULT` when a part cannot be written.
pub fn write_all(pid: i32, addr: u64, data: &[u8]) -> io::Result<()> {
    complete(write(pid, addr, data)?, data.len())
}

/// Reads many ranges (address, length) one after the other into `buf`; gives how much could be read before something unreadable
/// came. Takes at most the first 1024 ranges.
pub fn read_many(pid: i32, ranges: &[(u64, usize)], buf: &mut [u8]) -> io::Result<usize> {
    let local = libc::iovec {
        iov_base: buf.as_mut_ptr().cast(),
        iov_len: buf.len(),
    };
    let remote = iovecs(ranges);
    // SAFETY: the kernel writes at most `buf.len()` bytes into `buf`, and `remote` outlives the call.
    transfer(pid, |pid| unsafe {
        libc::process_vm_readv(
            pid,
            &raw const local,
            1,
            remote.as_ptr(),
            remote.len() as libc::c_ulong,
            0,
        )
    })
}

fn iovecs(ranges: &[(u64, usize)]) -> Vec<libc::iovec> {
    let one = |&(addr, len): &(u64, usize)| libc::iovec {
        iov_base: addr as *mut _,
        iov_len: len,
    };
    ranges.iter().take(MAX_RANGES).map(one).collect()
}

/// Reads a string up to its NUL (not included); `ENAMETOOLONG` when there is none within `max` bytes.
pub fn read_string(pid: i32, addr: u64, max: usize) -> io::Result<Vec<u8>> {
    const PART: u64 = 512;
    let mut text = Vec::new();
    let mut at = addr;
    while text.len() < max {
        // Most are short, and what lies behind one in the next page need not be readable.
        let mut chunk = [0; PART as usize];
        let room = ((PART - at % PART) as usize).min(max - text.len());
        let got = read(pid, at, &mut chunk[..room])?;
        if let Some(end) = chunk[..got].iter().position(|&byte| byte == 0) {
            text.extend_from_slice(&chunk[..end]);
            return Ok(text);
        }
        complete(got, room)?;
        text.extend_from_slice(&chunk[..got]);
        at += got as u64;
    }
    Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG))
}

fn complete(done: usize, wanted: usize) -> io::Result<()> {
    if done == wanted {
        Ok(())
    } else {
        Err(io::Error::from_raw_os_error(libc::EFAULT))
    }
}

/// `/proc/PID/mem` of a process: reads and writes whatever the protection of its pages says. A kernel that does not let others do that
/// (`proc_mem.force_override`) lets the tracer of a stopped process by other calls, word by word.
#[derive(Debug)]
pub struct ProcMem {
    file: File,
    pid: i32,
}

impl ProcMem {
    pub fn open(pid: i32) -> io::Result<ProcMem> {
        let (mut both, pid) = (OpenOptions::new(), living(pid));
        let file = lent::memory(pid, both.read(true).write(true))?;
        Ok(ProcMem { file, pid })
    }

    /// Fills `buf` from `addr`.
    pub fn read_exact(&self, addr: u64, buf: &mut [u8]) -> io::Result<()> {
        match self.file.read_exact_at(buf, addr) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                ptrace::peek(self.pid, addr, buf).map_err(|_| error)
            }
            read => read,
        }
    }

    /// Writes all of `data` at `addr`, into a private copy of pages that are not writable.
    pub fn write_all(&self, addr: u64, data: &[u8]) -> io::Result<()> {
        noted(|| self.write_once(addr, data))
    }

    fn write_once(&self, addr: u64, data: &[u8]) -> io::Result<()> {
        match self.file.write_all_at(data, addr) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                ptrace::poke(self.pid, addr, data).map_err(|_| error)
            }
            written => written,
        }
    }
}

/// Whether [`ProcMem`] writes memory that its process may only read, if nobody traces that: tried once, with a word of our own.
pub fn yields_to_force() -> bool {
    static CLOSED: [u8; 8] = *b"constant";
    static YIELDS: OnceLock<bool> = OnceLock::new();
    *YIELDS.get_or_init(|| {
        let place = std::hint::black_box(&CLOSED);
        let memory = ProcMem::open(std::process::id() as i32);
        memory.is_ok_and(|memory| memory.write_all(place.as_ptr() as u64, place).is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::ptrace::{EXITKILL, Now, Running};
    use crate::sys::{process, trial};

    #[test]
    fn a_buffer_begins_in_the_middle_of_a_page() {
        let mut buffer = Buffer::new(10_000);
        assert_eq!(
            (buffer.len(), buffer.as_ptr().addr() % 4096),
            (10_000, 2048)
        );
        buffer[9_999] = 1;
    }

    #[test]
    fn own_memory_is_read_and_written() {
        let pid = std::process::id() as i32;
        let source = *b"hello\0world";
        let mut copy = [0; 11];
        read_exact(pid, source.as_ptr() as u64, &mut copy).unwrap();
        assert_eq!(copy, source);
        assert_eq!(
            read_string(pid, source.as_ptr() as u64, 100).unwrap(),
            b"hello"
        );
        assert_eq!(
            read_string(pid, source.as_ptr() as u64, 3)
                .unwrap_err()
                .raw_os_error(),
            Some(libc::ENAMETOOLONG)
        );
        let at = |offset| source.as_ptr() as u64 + offset;
        let mut parts = [0; 4];
        assert_eq!(
            read_many(pid, &[(at(0), 2), (at(6), 2)], &mut parts).unwrap(),
            4
        );
        assert_eq!(&parts, b"hewo");
        let mut target = [0u8; 8];
        write_all(pid, target.as_mut_ptr() as u64, b"abcdefgh").unwrap();
        assert_eq!(&std::hint::black_box(target), b"abcdefgh");
        assert!(read_exact(pid, 16, &mut copy).is_err());
        assert_eq!(read_vec(pid, source.as_ptr() as u64, 11).unwrap(), source);
        assert!(read_vec(pid, 16, 11).is_err());
    }

    #[test]
    fn a_tracer_reads_and_writes_closed_memory() {
        const LEN: u64 = 4096;
        let at = trial::map(LEN, 3);
        let own = std::process::id() as i32;
        write_all(own, at, b"closed to all").unwrap();
        let pid = trial::child(|| {
            let closed = trial::call(libc::SYS_mprotect as u64, [at, LEN, 0, 0, 0, 0]);
            loop {
                assert_eq!(closed, 0);
                process::pause();
            }
        });
        let mut bytes = [0; 13];
        while read_exact(pid, at, &mut bytes).is_ok() {
            std::thread::yield_now();
        }
        let Now::Stopped(..) = Running::seize(pid, EXITKILL).unwrap().stop().unwrap() else {
            panic!("it ended")
        };
        ptrace::peek(pid, at + 1, &mut bytes[1..]).unwrap();
        assert_eq!(&bytes[1..], b"losed to all");
        // Within a word, over several, and at the end of the area.
        ptrace::poke(pid, at + 2, b"ean").unwrap();
        ptrace::poke(pid, at + LEN - 13, b"thirteen more").unwrap();
        let memory = ProcMem::open(pid).unwrap();
        memory.read_exact(at, &mut bytes).unwrap();
        assert_eq!(&bytes, b"cleand to all");
        memory.read_exact(at + LEN - 13, &mut bytes).unwrap();
        assert_eq!(&bytes, b"thirteen more");
        process::kill(pid, libc::SIGKILL).unwrap();
        while !ptrace::wait_for(pid).unwrap().is_end() {}
    }
}
