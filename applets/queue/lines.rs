//! The commands file. A regular file is read in full before any command runs; a pipe is read on demand.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::sys::poll::{self, Interest};
use crate::sys::unix;

use super::split::{Line, Splitter};

/// How much is read at a time.
const PIECE: usize = 1 << 16;
/// The name that stands for standard input, which may also be a pipe.
const STANDARD_INPUT: &str = "-";

/// What there is to be had of the file.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Line(Line),
    /// Nothing yet: it is a pipe whose writer takes his time.
    Later,
    End,
}

pub struct Lines {
    file: File,
    splitter: Splitter,
    snapshot: Option<Snapshot>,
}

/// A copy of a regular file, which later changes to the file do not affect.
struct Snapshot {
    unread: VecDeque<u8>,
    version: (u64, Option<SystemTime>),
}

fn version(metadata: &Metadata) -> (u64, Option<SystemTime>) {
    (metadata.len(), metadata.modified().ok())
}

impl Lines {
    pub fn open(path: &Path) -> io::Result<Lines> {
        let file = if path.as_os_str() == STANDARD_INPUT {
            // Commands get none, so that it is ours.
            File::from(unix::inherited_fd(0)?)
        } else {
            File::open(path)?
        };
        Ok(Lines::of(file))
    }

    fn of(file: File) -> Lines {
        Lines {
            file,
            splitter: Splitter::default(),
            snapshot: None,
        }
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    /// Copies a regular file, and validates and counts its commands. Returns `None` for other files.
    ///
    /// # Errors
    ///
    /// In words, of the file or of one of its lines.
    pub fn check(&mut self) -> io::Result<Option<u64>> {
        let metadata = self.metadata()?;
        let kind = metadata.file_type();
        if kind.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        if !kind.is_file() {
            return Ok(None);
        }
        let (mut splitter, mut unread, mut count) = (Splitter::default(), VecDeque::new(), 0);
        let mut piece = vec![0; PIECE];
        while !splitter.has_ended() {
            let length = self.file.read(&mut piece)?;
            unread.try_reserve(length).map_err(|_| {
                io::Error::other("the file does not fit in memory; pass it through a pipe")
            })?;
            unread.extend(&piece[..length]);
            splitter.feed(&piece[..length]);
            while let Some(line) = splitter.command() {
                if let Some(fault) = line.fault() {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, fault));
                }
                count += 1;
            }
        }
        let version = version(&metadata);
        self.snapshot = Some(Snapshot { unread, version });
        if self.has_changed() {
            return Err(io::Error::other(
                "the file changed while it was being read; wait until it is complete",
            ));
        }
        Ok(Some(count))
    }

    /// Whether a regular file has been modified since it was copied.
    pub fn has_changed(&self) -> bool {
        let differs = |copy: &Snapshot| {
            self.metadata()
                .is_ok_and(|now| version(&now) != copy.version)
        };
        self.snapshot.as_ref().is_some_and(differs)
    }

    /// The next command. Reads a pipe at most once, so that endless input cannot block signal handling.
    pub fn next(&mut self) -> io::Result<Next> {
        let mut may_read = true;
        loop {
            if let Some(mut line) = self.splitter.command() {
                // The file may have been copied while its writer was in the middle of a line.
                line.distrust_end(|| self.has_changed());
                return Ok(Next::Line(line));
            }
            if self.splitter.has_ended() {
                return Ok(Next::End);
            }
            if !(may_read && self.read()?) {
                return Ok(Next::Later);
            }
            may_read = self.snapshot.is_some();
        }
    }

    /// Reads on; false if one would have to wait.
    fn read(&mut self) -> io::Result<bool> {
        if self.snapshot.is_none() && poll::wait(&[self.to_read()], Some(Duration::ZERO))? != [true]
        {
            return Ok(false);
        }
        let mut piece = vec![0; PIECE];
        let length = match &mut self.snapshot {
            Some(snapshot) => snapshot.unread.read(&mut piece)?,
            None => self.file.read(&mut piece)?,
        };
        self.splitter.feed(&piece[..length]);
        Ok(true)
    }

    /// To be waited for after [`Next::Later`].
    pub fn to_read(&self) -> (RawFd, Interest) {
        (self.file.as_raw_fd(), Interest::Read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::applets::queue::split::LONGEST;
    use std::io::{Seek, Write};

    fn of(text: &[u8]) -> Lines {
        let mut file = unix::memfd(c"lines").unwrap();
        file.write_all(text).unwrap();
        file.rewind().unwrap();
        Lines::of(file)
    }

    fn all(lines: &mut Lines) -> Vec<(u64, String)> {
        let mut found = Vec::new();
        while let Next::Line(line) = lines.next().unwrap() {
            found.push((line.number, String::from_utf8(line.text).unwrap()));
        }
        found
    }

    #[test]
    fn what_is_no_command_is_left_out() {
        let mut lines = of(b"\xef\xbb\xbfone\r\n\r\n  # two\n \t\n three # 3\n\nfour");
        assert_eq!(lines.check().unwrap(), Some(3));
        let expected = [(1, "one"), (5, " three # 3"), (7, "four")];
        assert_eq!(
            all(&mut lines),
            expected.map(|(number, text)| (number, text.to_owned()))
        );
        assert_eq!(of(b"").check().unwrap(), Some(0));
    }

    #[test]
    fn what_no_shell_can_be_given_is_found_first() {
        let fault = |text: &[u8]| of(text).check().unwrap_err().to_string();
        assert!(fault(b"one\nt\0wo\n").contains("line 2 has a NUL byte"));
        let long = "x".repeat(LONGEST);
        assert_eq!(of(long.as_bytes()).check().unwrap(), Some(1));
        assert!(fault(format!("{long}x").as_bytes()).contains("line 1 has 131072 bytes"));
    }

    #[test]
    fn lines_of_many_pieces_are_whole() {
        let texts: Vec<String> = (1..40).map(|n| n.to_string().repeat(n * 97)).collect();
        let mut lines = of(texts.join("\n").as_bytes());
        lines.check().unwrap();
        let found = all(&mut lines);
        assert!(found.iter().map(|(_, text)| text).eq(&texts));
    }

    #[test]
    fn a_pipe_is_not_waited_for() {
        let (reader, mut writer) = io::pipe().unwrap();
        let mut lines = Lines::of(File::from(std::os::fd::OwnedFd::from(reader)));
        assert_eq!(lines.check().unwrap(), None);
        assert_eq!(lines.next().unwrap(), Next::Later);
        writer.write_all(b"one\ntw").unwrap();
        assert!(matches!(lines.next().unwrap(), Next::Line(line) if line.text == b"one"));
        assert_eq!(lines.next().unwrap(), Next::Later);
        drop(writer);
        assert!(matches!(lines.next().unwrap(), Next::Line(line) if line.text == b"tw"));
        assert_eq!(lines.next().unwrap(), Next::End);
    }
}
