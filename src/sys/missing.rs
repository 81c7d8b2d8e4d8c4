//! Memory of another process whose contents come late: who touches a page that is not there yet waits until it is filled.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use super::errno::check;
use super::mem::{word32, word64};
use super::pagemap::PAGE;
use super::process::owned;
use super::writes::WriteWatch;

/// Its descriptors also hold back the kernel's own accesses, for which ordinary users get none.
const DEVICE: &str = "/dev/userfaultfd";
const IOCTL: u64 = libc::SYS_ioctl as u64;
const USERFAULTFD_IOC_NEW: u64 = 0xaa00;
const UFFDIO_COPY: u64 = 0xc028_aa03;
const UFFDIO_ZEROPAGE: u64 = 0xc020_aa04;
const UFFDIO_WAKE: u64 = 0x8010_aa02;
const UFFDIO_POISON: u64 = 0xc020_aa08;
/// A page that is filled counts as not written.
const COPY_MODE_WP: u64 = 1 << 1;
/// `struct uffd_msg`.
const MESSAGE: usize = 32;
const EVENT_PAGEFAULT: u8 = 0x12;
const EVENT_REMOVE: u8 = 0x15;
const EVENT_UNMAP: u8 = 0x16;

/// What makes watches that can hold back whoever touches memory.
#[derive(Debug)]
pub struct Device(File);

impl Device {
    /// To be opened while this process has the right to; `None`: it has not, or the kernel cannot do it.
    pub fn open() -> Option<Device> {
        let device = Device(File::open(DEVICE).ok()?);
        WriteWatch::with_events(device.descriptor().ok()?).ok()?;
        Some(device)
    }

    /// A descriptor for memory of this very process.
    pub(super) fn descriptor(&self) -> io::Result<OwnedFd> {
        // SAFETY: the request takes flags, and gives a new descriptor, which is nobody's.
        let fd = unsafe { libc::ioctl(self.as_raw_fd(), USERFAULTFD_IOC_NEW, libc::O_CLOEXEC) };
        check(i64::from(fd)).map(owned)
    }

    /// One that another process has opened for this one.
    pub fn lent(fd: OwnedFd) -> Device {
        Device(fd.into())
    }

    /// The call by which a process that has the device as the same descriptor makes one of its own memory.
    pub fn call(&self) -> (u64, [u64; 6]) {
        Device::call_by(self.as_raw_fd())
    }

    /// The same of one that has it as descriptor `fd`.
    pub fn call_by(fd: RawFd) -> (u64, [u64; 6]) {
        let flags = (libc::O_CLOEXEC | libc::O_NONBLOCK) as u64;
        (IOCTL, [fd as u64, USERFAULTFD_IOC_NEW, flags, 0, 0, 0])
    }
}

impl From<Device> for OwnedFd {
    fn from(device: Device) -> OwnedFd {
        device.0.into()
    }
}

impl AsFd for Device {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Device {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// What a process has done to memory that is held back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A thread waits for the page at this address.
    Fault(u64),
    /// Contents of `start..end` are gone, or the mapping is.
    Gone { start: u64, end: u64 },
}

/// What became of an attempt to fill memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// So many bytes; who waited for them goes on.
    Bytes(u64),
    /// The process is just changing its mappings: it says so next, and only then can anything be filled.
    Changing,
    /// A page is there already.
    There,
    /// Nothing is mapped there (any more), or not all in one area.
    Nowhere,
    /// The process is no more.
    Dead,
}

impl WriteWatch {
    /// What has happened next; `None`: nothing yet.
    ///
    /// # Errors
    ///
    /// Those of reading; `InvalidData` when the kernel says what nobody has asked for.
    pub fn event(&self) -> io::Result<Option<Event>> {
        let Some(message) = self.message()? else {
            return Ok(None);
        };
        let word = |at| word64(&message, at);
        match message[0] {
            EVENT_PAGEFAULT => Ok(Some(Event::Fault(word(16) / PAGE * PAGE))),
            EVENT_REMOVE | EVENT_UNMAP => Ok(Some(Event::Gone {
                start: word(8),
                end: word(16),
            })),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Which thread waits for a page that is not there, and the address of that; `None`: no further one.
    ///
    /// # Errors
    ///
    /// Those of reading.
    pub fn toucher(&self) -> io::Result<Option<(i32, u64)>> {
        let told = self.message()?;
        Ok(told.map(|message| {
            (
                word32(&message, 24) as i32,
                word64(&message, 16) / PAGE * PAGE,
            )
        }))
    }

    fn message(&self) -> io::Result<Option<[u8; MESSAGE]>> {
        let mut message = [0u8; MESSAGE];
        // SAFETY: the kernel writes at most one message into the buffer, which is as long.
        let read = unsafe { libc::read(self.as_raw_fd(), message.as_mut_ptr().cast(), MESSAGE) };
        match check(read as i64) {
            Ok(_) => Ok(Some(message)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fills pages that are not there with `data`, as far as that goes.
    ///
    /// # Errors
    ///
    /// Those of the kernel, of which a lack of memory is one.
    pub fn fill(&self, addr: u64, data: &[u8]) -> io::Result<Filled> {
        self.copy(addr, data, COPY_MODE_WP)
    }

    /// The same where no writes are noted.
    ///
    /// # Errors
    ///
    /// As for [`WriteWatch::fill`].
    pub fn show(&self, addr: u64, data: &[u8]) -> io::Result<Filled> {
        self.copy(addr, data, 0)
    }

    fn copy(&self, addr: u64, data: &[u8], mode: u64) -> io::Result<Filled> {
        // `struct uffdio_copy`: where to, from where, length, mode, bytes copied.
        let source = data.as_ptr() as u64;
        let mut copy = [addr, source, data.len() as u64, mode, 0];
        // SAFETY: the request reads and writes one such structure, which is live, and reads `data`; it writes memory of the other process only.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), UFFDIO_COPY, copy.as_mut_ptr()) };
        filled(result, copy[4])
    }

    /// The same with zeros.
    ///
    /// # Errors
    ///
    /// As for [`WriteWatch::fill`].
    pub fn fill_zero(&self, addr: u64, len: u64) -> io::Result<Filled> {
        // `struct uffdio_zeropage`: start, length, mode, bytes filled.
        let mut zero = [addr, len, 0, 0];
        // SAFETY: the request reads and writes one such structure, which is live; it changes memory of the other process only.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), UFFDIO_ZEROPAGE, zero.as_mut_ptr()) };
        filled(result, zero[3])
    }

    /// Who touches the page at this address gets `SIGBUS`, as behind the end of a file.
    ///
    /// # Errors
    ///
    /// Where the kernel cannot do that (Linux before 6.6).
    pub fn poison(&self, addr: u64) -> io::Result<Filled> {
        // `struct uffdio_poison`: start, length, mode, bytes changed.
        let mut poison = [addr, PAGE, 0, 0];
        // SAFETY: the request reads and writes one such structure, which is live; it changes memory of the other process only.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), UFFDIO_POISON, poison.as_mut_ptr()) };
        filled(result, poison[3])
    }

    /// Has those who wait for these pages try again.
    pub fn wake(&self, addr: u64, len: u64) {
        let mut range = [addr, len];
        // SAFETY: the request reads one `struct uffdio_range`, which is live. It fails only where nobody can wait.
        unsafe { libc::ioctl(self.as_raw_fd(), UFFDIO_WAKE, range.as_mut_ptr()) };
    }
}

/// `bytes`: how many the kernel says, or its error.
fn filled(result: i32, bytes: u64) -> io::Result<Filled> {
    let error = match check(i64::from(result)) {
        Ok(_) => return Ok(Filled::Bytes(bytes)),
        Err(error) => error,
    };
    match error.raw_os_error() {
        Some(libc::EAGAIN) if bytes as i64 > 0 => Ok(Filled::Bytes(bytes)),
        Some(libc::EAGAIN) => Ok(Filled::Changing),
        Some(libc::EEXIST) => Ok(Filled::There),
        Some(libc::ENOENT | libc::EINVAL | libc::EFAULT) => Ok(Filled::Nowhere),
        Some(libc::ESRCH) => Ok(Filled::Dead),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::pagemap::Pagemap;
    use crate::sys::{abi, mem, trial};

    #[test]
    fn late_pages_are_filled_for_whoever_waits() {
        let Some(device) = crate::sys::trial::userfaultfd() else {
            return;
        };
        trial::own_files();
        let (nr, args) = device.call();
        let watch = WriteWatch::with_events(trial::own(trial::call(nr, args) as i32)).unwrap();
        let base = trial::map(8 * PAGE, 3);
        let pid = std::process::id() as i32;
        watch.add_missing(base, base + 8 * PAGE).unwrap();
        assert_eq!(watch.event().unwrap(), None);
        let reader = std::thread::spawn(move || {
            let mut byte = [0];
            mem::read_exact(pid, base + PAGE + 7, &mut byte).unwrap();
            byte[0]
        });
        let fault = loop {
            if let Some(event) = watch.event().unwrap() {
                break event;
            }
            std::thread::yield_now();
        };
        assert_eq!(fault, Event::Fault(base + PAGE));
        let fill = watch.fill(base + PAGE, &[5; 2 * PAGE as usize]).unwrap();
        assert_eq!(fill, Filled::Bytes(2 * PAGE));
        assert_eq!(reader.join().unwrap(), 5);
        assert_eq!(
            watch.fill(base + PAGE, &[6; PAGE as usize]).unwrap(),
            Filled::There
        );
        let zero = watch.fill_zero(base + 3 * PAGE, PAGE).unwrap();
        assert_eq!(zero, Filled::Bytes(PAGE));
        // What was filled counts as not written.
        mem::write_all(pid, base + 2 * PAGE, &[1]).unwrap();
        let written = Pagemap::open(pid)
            .unwrap()
            .take_written(base, base + 8 * PAGE);
        let page = (base + 2 * PAGE, base + 3 * PAGE);
        assert_eq!(written.unwrap(), Some(vec![page]));
        let dropper = std::thread::spawn(move || {
            let args = [base + PAGE, PAGE, abi::MADV_DONTNEED, 0, 0, 0];
            trial::call(abi::SYS_MADVISE, args)
        });
        let gone = loop {
            if let Some(event) = watch.event().unwrap() {
                break event;
            }
            std::thread::yield_now();
        };
        let (start, end) = (base + PAGE, base + 2 * PAGE);
        assert_eq!(gone, Event::Gone { start, end });
        assert_eq!(dropper.join().unwrap(), 0);
        drop(watch);
        let mut byte = [9];
        mem::read_exact(pid, base + PAGE, &mut byte).unwrap();
        assert_eq!(byte, [0]);
    }
}
