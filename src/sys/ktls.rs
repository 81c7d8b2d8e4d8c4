//! Kernel TLS: the kernel encrypts a TCP socket, and its users keep their plain reads and writes.
//!
//! Records are those of TLS 1.3 with ChaCha20-Poly1305. Unlike AES-GCM, that cipher has no limit
//! below the 2^64 records at which the kernel ends a connection, so no key has to be replaced while
//! a stub or a guest uses the socket. No control records are sent.
//!
//! Such a socket differs from plain TCP when the send buffer fills in the middle of a record:
//!
//! - If a signal or a stop interrupts a blocking send, kernels without the fix "tls: don't abort
//!   the connection on signal-interrupted sends" end the connection. Processes that users signal
//!   must send with `MSG_DONTWAIT` and poll. `splice` and `sendfile` are not used at all.
//! - A non-blocking send reports the whole record as sent, but `close` and `shutdown` discard its
//!   rest. The last message must be sent in blocking mode, or be acknowledged.
//!
//! A read timeout can also end the connection: see [`has_record_timeout`].

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use super::abilities;
use super::poll::{self, Interest};
use super::unix::{self, check};

const IV_LEN: usize = 12;
/// The key material for one direction: the IV, then the key.
pub const KEY_LEN: usize = IV_LEN + 32;
const ULP: &[u8] = b"tls\0";

/// The keys of one end of a connection. Sequence numbers start at zero, so they must be installed
/// on one socket only; that is why they cannot be cloned.
pub struct Keys {
    pub send: [u8; KEY_LEN],
    pub receive: [u8; KEY_LEN],
}

/// The level, name and value for `setsockopt`.
pub type SocketOption = (i32, i32, Vec<u8>);

impl Keys {
    pub fn random() -> Keys {
        let (mut send, mut receive) = ([0; KEY_LEN], [0; KEY_LEN]);
        unix::random(&mut send);
        unix::random(&mut receive);
        Keys { send, receive }
    }

    /// What [`Keys::install`] sets, for a socket of another process.
    pub fn into_options(self) -> [SocketOption; 3] {
        // struct tls12_crypto_info_chacha20_poly1305
        let info = |key: &[u8]| {
            let version = libc::TLS_1_3_VERSION.to_ne_bytes();
            let cipher = libc::TLS_CIPHER_CHACHA20_POLY1305.to_ne_bytes();
            [&version, &cipher, key, &0u64.to_be_bytes()].concat()
        };
        [
            (libc::IPPROTO_TCP, libc::TCP_ULP, ULP.to_vec()),
            (libc::SOL_TLS, libc::TLS_TX, info(&self.send)),
            (libc::SOL_TLS, libc::TLS_RX, info(&self.receive)),
        ]
    }

    /// Encrypts everything that is sent or read from now on.
    ///
    /// # Errors
    ///
    /// If the kernel lacks support or the peer has closed the connection. Close the socket then.
    pub fn install(self, socket: &impl AsRawFd) -> io::Result<()> {
        self.install_after(socket, || Ok(()))
    }

    /// Like [`Keys::install`], after `last` has sent the last unencrypted bytes. This also works
    /// if the peer responds to them and closes the connection at once.
    ///
    /// # Errors
    ///
    /// Also those of `last`.
    pub fn install_after(
        self,
        socket: &impl AsRawFd,
        last: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let [attach, send, receive] = self.into_options();
        set(socket, &attach)?;
        last()?;
        set(socket, &send)?;
        set(socket, &receive)
    }
}

fn set(socket: &impl AsRawFd, (level, name, value): &SocketOption) -> io::Result<()> {
    let (from, len) = (value.as_ptr().cast(), value.len() as libc::socklen_t);
    // SAFETY: the kernel reads at most `len` bytes of `value`, which outlives the call.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), *level, *name, from, len) })
        .map(drop)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start kernel TLS: {error}")))
}

/// Whether this kernel can encrypt connections. As root, this loads the `tls` module.
///
/// Success is remembered, so that a later lack of fds or ports cannot turn encryption off.
pub fn available() -> bool {
    static WORKS: AtomicBool = AtomicBool::new(false);
    let probe = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Keys::random().install(&TcpStream::connect(listener.local_addr()?)?)
    };
    if !WORKS.load(Ordering::Relaxed) && probe().is_ok() {
        WORKS.store(true, Ordering::Relaxed);
    }
    WORKS.load(Ordering::Relaxed)
}

/// Whether `fd` is a socket that uses kernel TLS.
pub fn is_active(fd: &impl AsRawFd) -> bool {
    let (mut name, mut len) = ([0u8; ULP.len()], ULP.len() as libc::socklen_t);
    let (fd, to) = (fd.as_raw_fd(), name.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `len` bytes to `name`, and both outlive the call.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_ULP, to, &raw mut len) };
    name == ULP
}

/// Whether `socket` fails permanently if the parts of one record arrive further apart than its
/// `SO_RCVTIMEO`. Before Linux 6.0, kernel TLS uses the generic stream parser, which does that.
pub fn has_record_timeout(socket: &impl AsRawFd) -> bool {
    static IS_OLD: LazyLock<bool> = LazyLock::new(|| abilities::release().starts_with("5."));
    *IS_OLD && is_active(socket)
}

/// Writes to a blocking socket, but waits in `poll`, where a signal does no harm.
pub struct PollingWriter<S>(pub S);

impl<S: AsRawFd> io::Write for PollingWriter<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (fd, flags) = (self.0.as_raw_fd(), libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
        loop {
            // SAFETY: pointer and length are those of one live slice.
            let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), flags) };
            match usize::try_from(sent).map_err(|_| io::Error::last_os_error()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll::wait(&[(fd, Interest::Write)], None)?;
                }
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
