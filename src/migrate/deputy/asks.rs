//! What a deputy is asked for besides calls: its memory, what its descriptors are, and what the warden knows.

use std::ffi::CStr;
use std::io;
use std::net::Ipv4Addr;

use super::Deputy;
use crate::image::format::calls::Calls;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::wire::channel::{self, Request};
use crate::wire::warden::{self, Call, Open};

impl Deputy {
    /// Asks the warden by an open of the program interface, in `mode` (0 to 2), about what the third argument says. Gives the value,
    /// which is negative where there is no warden.
    pub fn ask_warden(&mut self, name: &str, mode: u64, about: u64) -> io::Result<i64> {
        self.open_pseudo_file(Open::new(name, [mode, about, 0]))
    }

    /// Makes a request to the warden. The inner error is an errno, as from an older or missing warden.
    pub(crate) fn call_warden<C: Call>(&mut self, call: C) -> io::Result<Result<C::Reply, i32>> {
        self.open_pseudo_file(call.encode()).map(C::reply)
    }

    /// The same for a request whose reply and errno do not matter.
    pub(crate) fn tell_warden(&mut self, request: impl Into<warden::Request>) -> io::Result<()> {
        self.open_pseudo_file(request.into().encode()).map(drop)
    }

    fn open_pseudo_file(&mut self, open: Open<'_>) -> io::Result<i64> {
        let (path, args) = (open.path() + "\0", open.args());
        loop {
            let value = self.try_call_with(abi::SYS_OPEN, args, 0, path.as_bytes())?;
            // A caught signal, which the program gets later.
            if value != channel::ABORTED && value != -i64::from(abi::EINTR) {
                return Ok(value);
            }
        }
    }

    /// Like [`Deputy::call_warden`], but with the next request and without a result. `text` follows the name.
    pub(crate) fn notify_warden(
        &mut self,
        request: warden::Request,
        text: &[u8],
    ) -> io::Result<()> {
        let open = request.encode();
        let input = [open.path().as_bytes(), b"\0", text].concat();
        self.call_soon_with(abi::SYS_OPEN, open.args(), 0, input)
    }

    /// Whether no other process has the open file behind a descriptor.
    pub fn has_alone(&mut self, fd: i32) -> io::Result<bool> {
        Ok(self.call_warden(warden::IsSoleOwner(Fd(fd)))? == Ok(true))
    }

    /// Whether the process is known to hold no record lock and no lease.
    pub(crate) fn is_unlocked(&mut self) -> io::Result<bool> {
        Ok(self.call_warden(warden::IsUnlocked)? == Ok(true))
    }

    /// Where home reaches the node that calls itself so.
    pub fn reaches(&mut self, node: Ipv4Addr) -> io::Result<Ipv4Addr> {
        Ok(self.call_warden(warden::AddressOf(node))?.unwrap_or(node))
    }

    /// The address to which the deputy's end of this channel is connected.
    pub(crate) fn channel_peer(&mut self) -> io::Result<Ipv4Addr> {
        const SOCKADDR_LEN: u64 = 16;
        let len_at = self.base + channel::INLINE_IN;
        let request = Request {
            nr: libc::SYS_getpeername as u64,
            args: [self.channel_fd as u64, len_at + 8, len_at, 0, 0, 0],
            in_len: 8,
            out_ptr: len_at + 8,
            out_fixed: SOCKADDR_LEN,
            ..Request::default()
        };
        let (result, address) = self.rpc(&request, &SOCKADDR_LEN.to_le_bytes())?;
        match (result, address.get(4..8)) {
            (0, Some(&[a, b, c, d])) => Ok(Ipv4Addr::new(a, b, c, d)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Reads the deputy's memory.
    pub fn read_memory(&mut self, addr: u64, len: u64) -> io::Result<Vec<u8>> {
        let request = Request {
            flags: channel::NO_CALL,
            out_ptr: addr,
            out_fixed: len,
            ..Request::default()
        };
        Ok(self.rpc(&request, &[])?.1)
    }

    /// What a descriptor is open to, as home's `/proc` names it; empty if that cannot be told.
    pub fn file_behind(&mut self, fd: i32) -> io::Result<String> {
        self.read_link(&format!("/proc/self/fd/{fd}"))
    }

    /// The start of the target of a symbolic link with a short path; empty on failure.
    pub(crate) fn read_link(&mut self, path: &str) -> io::Result<String> {
        const MOST: u64 = 256;
        let path = format!("{path}\0");
        let place = self.base + channel::INLINE_IN;
        let request = Request {
            flags: channel::OUT_BY_RESULT,
            nr: abi::SYS_READLINK,
            args: [place, place + MOST, MOST, 0, 0, 0],
            in_len: path.len() as u64,
            out_ptr: place + MOST,
            out_max: MOST,
            ..Request::default()
        };
        let (_, target) = self.rpc(&request, path.as_bytes())?;
        Ok(String::from_utf8_lossy(&target).into_owned())
    }

    /// The contents of a file at home, if it can be read.
    pub(crate) fn read_file(&mut self, path: &CStr) -> io::Result<Option<Vec<u8>>> {
        let args = [0, abi::O_CLOEXEC, 0, 0, 0, 0];
        let fd = self.try_call_with(abi::SYS_OPEN, args, 0, path.to_bytes_with_nul())?;
        if fd < 0 {
            return Ok(None);
        }
        let contents = self.read_all(fd as i32)?;
        self.close_later(fd as u64)?;
        Ok(contents.ok())
    }

    /// All of a file behind a descriptor, from its beginning; its position stays. Or `-errno`.
    pub fn read_all(&mut self, fd: i32) -> io::Result<Result<Vec<u8>, i64>> {
        const PART: u64 = 64 << 10;
        let mut all = Vec::new();
        loop {
            match self.read_part(fd, all.len() as u64, PART)? {
                Ok(part) if part.is_empty() => return Ok(Ok(all)),
                Ok(part) => all.extend(part),
                Err(errno) => return Ok(Err(errno)),
            }
        }
    }

    /// At most `len` bytes of a file behind a descriptor, as many as the staging area takes; its position stays. Or `-errno`.
    pub fn read_part(&mut self, fd: i32, at: u64, len: u64) -> io::Result<Result<Vec<u8>, i64>> {
        let place = self.base + channel::INLINE_IN;
        let request = Request {
            flags: channel::OUT_BY_RESULT,
            nr: abi::SYS_PREAD64,
            args: [fd as u64, place, len, at, 0, 0],
            out_ptr: place,
            out_max: len,
            ..Request::default()
        };
        Ok(match self.rpc(&request, &[])? {
            (errno, _) if errno < 0 => Err(errno),
            (_, part) => Ok(part),
        })
    }

    /// Writes to a file behind a descriptor, likewise; the raw result.
    pub fn write_part(&mut self, fd: i32, at: u64, part: &[u8]) -> io::Result<i64> {
        let args = [fd as u64, 0, part.len() as u64, at, 0, 0];
        self.try_call_with(abi::SYS_PWRITE64, args, 1, part)
    }

    /// Writes the deputy's memory.
    pub fn write_memory(&mut self, addr: u64, bytes: &[u8]) -> io::Result<()> {
        let request = Request {
            flags: channel::NO_CALL,
            in_len: bytes.len() as u64,
            in_ptr: addr,
            ..Request::default()
        };
        self.rpc(&request, bytes).map(drop)
    }

    /// Has it forget the way back to its state at departure.
    pub fn commit(&mut self) -> io::Result<()> {
        let request = Request {
            flags: channel::COMMIT | channel::NO_CALL,
            ..Request::default()
        };
        self.rpc(&request, &[]).map(drop)
    }

    /// Has home's kernel forget the thread's rseq area (address, size, signature), if that has a larger size than the first. Newer kernels look
    /// whether what they have written there is as it was, and kill the thread if not; and home's memory will be dropped or written.
    pub fn give_up_rseq(&mut self, area: (u64, u32, u32)) -> io::Result<bool> {
        const FIRST_SIZE: u32 = 32;
        let (address, size, _) = area;
        if address == 0 || size <= FIRST_SIZE {
            return Ok(false);
        }
        self.unregister_rseq(area).map(|()| true)
    }

    /// Unregisters this rseq area at home, if it is registered.
    pub fn unregister_rseq(
        &mut self,
        (address, size, signature): (u64, u32, u32),
    ) -> io::Result<()> {
        const UNREGISTER: u64 = 1;
        if address != 0 {
            let args = [address, size.into(), UNREGISTER, signature.into(), 0, 0];
            self.raw_call(abi::SYS_RSEQ, args)?;
        }
        Ok(())
    }
}
