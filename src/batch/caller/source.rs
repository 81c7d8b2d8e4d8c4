//! Non-blocking reads and peeks on standard input, for each type of file.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, PipeWriter, Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};

use crate::batch::protocol::duplicate;
use crate::sys::{job, socket, splice};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Peek,
    Consume,
}

enum Kind {
    /// With the offset of the last peek.
    Seekable(u64),
    /// With a private pipe as the target of `tee` and `splice`.
    Pipe((PipeReader, PipeWriter)),
    Socket,
    Terminal,
    Other,
}

pub struct Source {
    file: File,
    kind: Kind,
}

impl Source {
    /// Standard input counts as empty if it is not open for reading, as under `nohup`.
    pub fn stdin() -> io::Result<Source> {
        let mut file = duplicate(io::stdin())?;
        let file_type = file.metadata()?.file_type();
        let kind = if file.is_terminal() {
            // A pager may take the input between `poll` and `read`.
            let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
            file = File::options()
                .read(true)
                .custom_flags(flags)
                .open("/proc/self/fd/0")
                .unwrap_or(file);
            Kind::Terminal
        } else if file
            .read(&mut [])
            .is_err_and(|error| error.raw_os_error() == Some(libc::EBADF))
        {
            file = File::open("/dev/null")?;
            Kind::Other
        } else if file_type.is_fifo() {
            Kind::Pipe(io::pipe()?)
        } else if file_type.is_socket() {
            Kind::Socket
        } else if file_type.is_char_device() {
            Kind::Other
        } else {
            file.stream_position().map_or(Kind::Other, Kind::Seekable)
        };
        Ok(Source { file, kind })
    }

    pub fn is_terminal(&self) -> bool {
        matches!(self.kind, Kind::Terminal)
    }

    pub fn in_background(&self) -> bool {
        self.is_terminal() && job::in_background(&self.file)
    }

    pub fn can_peek(&self) -> bool {
        !matches!(self.kind, Kind::Terminal | Kind::Other)
    }

    /// Like `read(2)`. Fails with `WouldBlock` if there is no input for this process now.
    pub fn fetch(&mut self, buffer: &mut [u8], access: Access) -> io::Result<usize> {
        if self.in_background()
            || self.is_terminal() && !socket::wait_readable(&self.file, std::time::Duration::ZERO)?
        {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        match (&mut self.kind, access) {
            (Kind::Seekable(offset), Access::Peek) => {
                *offset = self.file.stream_position()?;
                self.file.read_at(buffer, *offset)
            }
            (Kind::Pipe((reader, writer)), _) => {
                let len = match access {
                    Access::Peek => splice::tee(&self.file, writer, buffer.len())?,
                    Access::Consume => splice::splice(&self.file, writer, buffer.len())?,
                };
                reader.read_exact(&mut buffer[..len]).map(|()| len)
            }
            (Kind::Socket, Access::Peek) => splice::receive(&self.file, buffer, libc::MSG_PEEK),
            (Kind::Socket, Access::Consume) => splice::receive(&self.file, buffer, 0),
            (Kind::Terminal, _) => match self.file.read(buffer) {
                // The terminal has hung up.
                Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(0),
                result => result,
            },
            _ => self.file.read(buffer),
        }
    }

    /// Consumes the start of the last peek. Returns false if another process has read it meanwhile.
    pub fn skip(&mut self, peeked: &[u8]) -> io::Result<bool> {
        if let Kind::Seekable(offset) = self.kind {
            let end = self.file.seek(SeekFrom::Current(peeked.len() as i64))?;
            return Ok(end == offset + peeked.len() as u64);
        }
        let mut found = vec![0; peeked.len()];
        match self.fetch(&mut found, Access::Consume) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            result => Ok(found[..result?] == *peeked),
        }
    }
}

impl AsRawFd for Source {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}
