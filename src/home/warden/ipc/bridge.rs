//! One end of a bridge between two homes (`wire::bridge`). A thread keeps the process's socket open while
//! the peer's host may have data to write back, even after the process was killed.

use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::config;
use crate::sys::ids::Pid;
use crate::sys::poll::{self, Interest};
use crate::sys::{connections, watchdog};
use crate::wire::bridge::{Crossing, LONGEST};
use crate::wire::frame::{FrameBuffer, read_frame, write_frame};
use crate::wire::shortcut::Remark;

/// How long a host has to claim its handle.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// The event loop's side of a bridge.
pub struct Bridge {
    /// The ID by which the host knows the peer.
    pub peer_id: Pid,
    /// Carries control messages in both directions.
    pub control: UnixStream,
    pub buffer: FrameBuffer,
    claim: Arc<Mutex<Claim>>,
    thread: JoinHandle<()>,
}

enum Claim {
    /// The host has not claimed this handle yet.
    Open(OwnedFd),
    /// The process's socket, and the bytes written to it before the claim.
    Made(OwnedFd, u64),
    Closed,
}

/// The thread's side of a bridge.
struct Relay {
    peer: TcpStream,
    /// `None` after the job has ended.
    control: Option<UnixStream>,
    handle: Option<UnixStream>,
    claim: Arc<Mutex<Claim>>,
    is_peer_done: bool,
}

impl Bridge {
    /// Starts a bridge over the connection that `connect` returns. That call may block.
    pub fn new(
        peer_id: Pid,
        connect: impl FnOnce() -> io::Result<TcpStream> + Send + 'static,
    ) -> io::Result<Bridge> {
        let ((ours, control), (hosts, handle)) = (UnixStream::pair()?, UnixStream::pair()?);
        ours.set_nonblocking(true)?;
        let claim = Arc::new(Mutex::new(Claim::Open(hosts.into())));
        let shared = Arc::clone(&claim);
        let run = move || {
            let relay = |peer| Relay {
                peer,
                control: Some(control),
                handle: Some(handle),
                claim: shared,
                is_peer_done: false,
            };
            if let Err(error) = connect().map(relay).and_then(Relay::run) {
                log::debug!("the connection to another warden failed: {error}");
            }
        };
        let thread = std::thread::Builder::new().name("bridge".to_owned());
        Ok(Bridge {
            peer_id,
            control: ours,
            buffer: FrameBuffer::new(LONGEST),
            claim,
            thread: thread.spawn(run)?,
        })
    }

    /// Returns the host's handle, unless it has expired. The process stops writing to `socket` at home.
    pub fn claim(&self, socket: OwnedFd) -> io::Result<OwnedFd> {
        let written = connections::written(&socket)?;
        let mut claim = lock(&self.claim);
        match std::mem::replace(&mut *claim, Claim::Closed) {
            Claim::Open(handle) => {
                *claim = Claim::Made(socket, written);
                Ok(handle)
            }
            state => {
                *claim = state;
                Err(io::ErrorKind::NotFound.into())
            }
        }
    }

    /// Ends the bridge. The caller must join the thread.
    pub fn close(self) -> JoinHandle<()> {
        self.thread
    }
}

impl Relay {
    fn run(mut self) -> io::Result<()> {
        let served = self.serve();
        *lock(&self.claim) = Claim::Closed;
        served
    }

    fn serve(&mut self) -> io::Result<()> {
        let _kept = watchdog::keep(&self.peer, config::outage::timeout())?;
        let until = Instant::now() + CLAIM_TIMEOUT;
        while self.handle.is_some() || !self.is_peer_done {
            let own = [&self.control, &self.handle].map(|one| one.as_ref().map(AsRawFd::as_raw_fd));
            let fds = [Some(self.peer.as_raw_fd()), own[0], own[1]];
            let fds = fds.map(|fd| (fd.unwrap_or(-1), Interest::Read));
            let left = until.checked_duration_since(Instant::now());
            if left.is_none() {
                self.withdraw_handle();
            }
            // Handle one at a time, so that nothing is sent over a bridge known to be broken.
            match poll::wait(&fds, left)?[..] {
                [true, ..] => self.on_peer()?,
                [_, true, _] => self.on_warden()?,
                [.., true] => self.on_host()?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Treats an unclaimed handle as closed.
    fn withdraw_handle(&self) {
        let mut claim = lock(&self.claim);
        if let Claim::Open(_) = *claim {
            *claim = Claim::Closed;
        }
    }

    fn on_peer(&mut self) -> io::Result<()> {
        match read_frame(&mut self.peer, LONGEST)? {
            Crossing::Remark(remark) => {
                let sent = self.control.as_mut().map(|to| write_frame(to, &remark));
                if !matches!(sent, Some(Ok(()))) && matches!(remark, Remark::Stops { .. }) {
                    write_frame(&mut self.peer, &Crossing::Remark(Remark::Gone))?;
                }
            }
            Crossing::Puts(bytes) => {
                self.write_back(&bytes)?;
                write_frame(&mut self.peer, &Crossing::IsPut)?;
            }
            Crossing::IsPut => {
                if let Some(handle) = &mut self.handle {
                    // It may have been killed.
                    let _ = handle.write_all(&[1]);
                }
            }
            Crossing::Done => {
                self.is_peer_done = true;
                *lock(&self.claim) = Claim::Closed;
            }
        }
        Ok(())
    }

    fn write_back(&self, bytes: &[u8]) -> io::Result<()> {
        let (socket, before) = match &*lock(&self.claim) {
            Claim::Made(socket, before) => (socket.try_clone()?, *before),
            // The direct stream was never opened.
            _ if bytes.is_empty() => return Ok(()),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        // The process may have been killed while its own host wrote the data back.
        let written = connections::written(&socket)?.saturating_sub(before);
        match bytes.get(written as usize..).unwrap_or_default() {
            [] => Ok(()),
            rest => connections::send(&socket, rest),
        }
    }

    fn on_warden(&mut self) -> io::Result<()> {
        match self.control.as_mut().map(|from| read_frame(from, LONGEST)) {
            Some(Ok(remark)) => return write_frame(&mut self.peer, &Crossing::Remark(remark)),
            _ => self.control = None,
        }
        self.withdraw_handle();
        Ok(())
    }

    fn on_host(&mut self) -> io::Result<()> {
        match self.handle.as_mut().map(|from| read_frame(from, LONGEST)) {
            Some(Ok(bytes)) => write_frame(&mut self.peer, &Crossing::Puts(bytes)),
            _ => {
                self.handle = None;
                write_frame(&mut self.peer, &Crossing::Done)
            }
        }
    }
}

fn lock(claim: &Mutex<Claim>) -> MutexGuard<'_, Claim> {
    claim.lock().unwrap_or_else(PoisonError::into_inner)
}
