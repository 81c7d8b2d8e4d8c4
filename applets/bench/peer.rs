//! With whom a worker talks: over TCP, or by messages of mos.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

/// Makes the mailbox; others do not create what they only read.
const O_CREAT: i32 = 0o100;

pub struct Peer {
    input: File,
    output: File,
}

impl Peer {
    pub fn connected(stream: TcpStream) -> io::Result<Peer> {
        let output = OwnedFd::from(stream.try_clone()?).into();
        let input = OwnedFd::from(stream).into();
        Ok(Peer { input, output })
    }

    /// A connection with a time-out has no shortcut.
    pub fn set_time_out(&self) -> io::Result<()> {
        let stream = TcpStream::from(OwnedFd::from(self.input.try_clone()?));
        stream.set_read_timeout(Some(Duration::from_secs(3600)))
    }

    /// The own mailbox, and an end to that of another process of this home.
    pub fn by_messages(pid: u64) -> io::Result<Peer> {
        let mut mailbox = OpenOptions::new();
        let mailbox = mailbox.read(true).custom_flags(O_CREAT).mode(0o0);
        let end = format!("/proc/mosix/mbox/0.0.0.0/{pid}");
        Ok(Peer {
            input: mailbox.open("/proc/mosix/mybox")?,
            output: OpenOptions::new().write(true).open(end)?,
        })
    }
}

impl Read for Peer {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer)
    }
}

impl Write for Peer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
