//! One end of a bridge (`wire::bridge`). It has a thread of its own, which keeps the process's socket open for as long as the other host may have bytes to
//! put there: also when the process has been killed.

use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::sys::connections;
use crate::sys::poll::{self, Interest};
use crate::wire::bridge::{Crossing, LONGEST};
use crate::wire::frame::{FrameBuffer, read_frame, write_frame};
use crate::wire::shortcut::Remark;

/// A host that has not asked for its handle by then never will.
const CLAIMS: Duration = Duration::from_secs(10);

/// As the warden's loop has it.
pub struct Bridge {
    /// The number by which the host knows the other process.
    pub far: i32,
    /// Remarks go both ways by it.
    pub remarks: UnixStream,
    pub buffer: FrameBuffer,
    claim: Arc<Mutex<Claim>>,
    thread: JoinHandle<()>,
}

enum Claim {
    /// The host has not got this handle yet.
    Open(OwnedFd),
    /// It has. The process's socket, and how many bytes had been written to that.
    Made(OwnedFd, u64),
    Over,
}

/// As the thread has it.
struct Keeper {
    other: TcpStream,
    /// `None` when the warden's tree has ended, and when the host has closed its handle.
    remarks: Option<UnixStream>,
    handle: Option<UnixStream>,
    claim: Arc<Mutex<Claim>>,
    is_other_done: bool,
}

impl Bridge {
    /// Over the connection that `other` gives, which may take long.
    ///
    /// # Errors
    ///
    /// When descriptors or threads have run out.
    pub fn new(
        far: i32,
        other: impl FnOnce() -> io::Result<TcpStream> + Send + 'static,
    ) -> io::Result<Bridge> {
        let ((ours, remarks), (hosts, handle)) = (UnixStream::pair()?, UnixStream::pair()?);
        ours.set_nonblocking(true)?;
        let claim = Arc::new(Mutex::new(Claim::Open(hosts.into())));
        let shared = Arc::clone(&claim);
        let keep = move || {
            let keeper = |other| Keeper {
                other,
                remarks: Some(remarks),
                handle: Some(handle),
                claim: shared,
                is_other_done: false,
            };
            if let Err(error) = other().map(keeper).and_then(Keeper::run) {
                log::debug!("a bridge is broken: {error}");
            }
        };
        let thread = std::thread::Builder::new().name("bridge".to_owned());
        Ok(Bridge {
            far,
            remarks: ours,
            buffer: FrameBuffer::new(LONGEST),
            claim,
            thread: thread.spawn(keep)?,
        })
    }

    /// The host's handle. Its process writes nothing to this socket at home from now on.
    ///
    /// # Errors
    ///
    /// When it is too late.
    pub fn claim(&self, socket: OwnedFd) -> io::Result<OwnedFd> {
        let written = connections::written(&socket)?;
        let mut claim = lock(&self.claim);
        match std::mem::replace(&mut *claim, Claim::Over) {
            Claim::Open(handle) => {
                *claim = Claim::Made(socket, written);
                Ok(handle)
            }
            other => {
                *claim = other;
                Err(io::ErrorKind::NotFound.into())
            }
        }
    }

    /// The tree has ended. The thread is to be waited for.
    pub fn leave(self) -> JoinHandle<()> {
        self.thread
    }
}

impl Keeper {
    fn run(mut self) -> io::Result<()> {
        let served = self.serve();
        *lock(&self.claim) = Claim::Over;
        served
    }

    fn serve(&mut self) -> io::Result<()> {
        let until = Instant::now() + CLAIMS;
        while self.handle.is_some() || !self.is_other_done {
            let own = [&self.remarks, &self.handle].map(|one| one.as_ref().map(AsRawFd::as_raw_fd));
            let fds = [Some(self.other.as_raw_fd()), own[0], own[1]];
            let fds = fds.map(|fd| (fd.unwrap_or(-1), Interest::Read));
            let left = until.checked_duration_since(Instant::now());
            if left.is_none() {
                self.withdraw_handle();
            }
            // One at a time, so that no bytes are sent by a bridge that is known to be broken.
            match poll::wait(&fds, left)?[..] {
                [true, ..] => self.hear_other()?,
                [_, true, _] => self.hear_warden()?,
                [.., true] => self.hear_host()?,
                _ => {}
            }
        }
        Ok(())
    }

    /// If the host has not got it, it is as if it had closed it.
    fn withdraw_handle(&self) {
        let mut claim = lock(&self.claim);
        if let Claim::Open(_) = *claim {
            *claim = Claim::Over;
        }
    }

    fn hear_other(&mut self) -> io::Result<()> {
        match read_frame(&mut self.other, LONGEST)? {
            Crossing::Remark(remark) => {
                let told = self.remarks.as_mut().map(|to| write_frame(to, &remark));
                if !matches!(told, Some(Ok(()))) && matches!(remark, Remark::Stops { .. }) {
                    write_frame(&mut self.other, &Crossing::Remark(Remark::Gone))?;
                }
            }
            Crossing::Puts(bytes) => {
                self.put(&bytes)?;
                write_frame(&mut self.other, &Crossing::IsPut)?;
            }
            Crossing::IsPut => {
                if let Some(handle) = &mut self.handle {
                    // It may have been killed.
                    let _ = handle.write_all(&[1]);
                }
            }
            Crossing::Done => {
                self.is_other_done = true;
                *lock(&self.claim) = Claim::Over;
            }
        }
        Ok(())
    }

    fn put(&self, bytes: &[u8]) -> io::Result<()> {
        let (socket, before) = match &*lock(&self.claim) {
            Claim::Made(socket, before) => (socket.try_clone()?, *before),
            // The shortcut has never been open.
            _ if bytes.is_empty() => return Ok(()),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        // The process may have been killed while its own host put them there.
        let there = connections::written(&socket)?.saturating_sub(before);
        match bytes.get(there as usize..).unwrap_or_default() {
            [] => Ok(()),
            rest => connections::send(&socket, rest),
        }
    }

    fn hear_warden(&mut self) -> io::Result<()> {
        match self.remarks.as_mut().map(|from| read_frame(from, LONGEST)) {
            Some(Ok(remark)) => return write_frame(&mut self.other, &Crossing::Remark(remark)),
            _ => self.remarks = None,
        }
        self.withdraw_handle();
        Ok(())
    }

    fn hear_host(&mut self) -> io::Result<()> {
        match self.handle.as_mut().map(|from| read_frame(from, LONGEST)) {
            Some(Ok(bytes)) => write_frame(&mut self.other, &Crossing::Puts(bytes)),
            _ => {
                self.handle = None;
                write_frame(&mut self.other, &Crossing::Done)
            }
        }
    }
}

fn lock(claim: &Mutex<Claim>) -> MutexGuard<'_, Claim> {
    claim.lock().unwrap_or_else(PoisonError::into_inner)
}
