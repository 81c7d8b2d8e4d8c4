//! The file with the commands, read as they are needed.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::time::Duration;

use mos::sys::poll::{self, Interest};
use mos::sys::unix;

/// How much is read at a time.
const PIECE: usize = 1 << 16;
/// The longest word that the kernel passes to a program, without its end.
const LONGEST: usize = (1 << 17) - 1;
/// What some editors write before the text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The name that stands for standard input, which may also be a pipe.
const STANDARD_INPUT: &str = "-";

/// A command of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// From 1.
    pub number: u64,
    pub text: Vec<u8>,
}

impl Line {
    /// Why it cannot be passed to a shell.
    pub fn fault(&self) -> Option<String> {
        let number = self.number;
        if self.text.contains(&0) {
            return Some(format!(
                "line {number} has a NUL byte; if the file is UTF-16, convert it to UTF-8"
            ));
        }
        let length = self.text.len();
        (length > LONGEST)
            .then(|| format!("line {number} has {length} bytes; the kernel's limit is {LONGEST}"))
    }
}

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
    /// What was read; the part before `begin` has been given out, and that before `looked` has no end of a line.
    buffer: Vec<u8>,
    begin: usize,
    looked: usize,
    number: u64,
    ended: bool,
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
            buffer: Vec::new(),
            begin: 0,
            looked: 0,
            number: 0,
            ended: false,
        }
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    /// Counts the commands, if the file can be read twice, and finds what cannot be run before anything is.
    ///
    /// # Errors
    ///
    /// In words, of the file or of one of its lines.
    pub fn check(&mut self) -> io::Result<Option<u64>> {
        let kind = self.metadata()?.file_type();
        if kind.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        if !kind.is_file() {
            return Ok(None);
        }
        let begin = self.file.stream_position()?;
        let mut count = 0;
        while let Next::Line(line) = self.next()? {
            if let Some(fault) = line.fault() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, fault));
            }
            count += 1;
        }
        self.file.seek(SeekFrom::Start(begin))?;
        self.buffer.clear();
        (self.begin, self.looked, self.number, self.ended) = (0, 0, 0, false);
        Ok(Some(count))
    }

    /// The next command: lines that are empty or only have a comment are none.
    pub fn next(&mut self) -> io::Result<Next> {
        loop {
            let end = self.buffer[self.looked..]
                .iter()
                .position(|byte| *byte == b'\n');
            let (end, next) = match end {
                Some(at) => (self.looked + at, self.looked + at + 1),
                None if !self.ended => {
                    self.looked = self.buffer.len();
                    if !self.read()? {
                        return Ok(Next::Later);
                    }
                    continue;
                }
                None if self.begin == self.buffer.len() => return Ok(Next::End),
                // The last line has no end.
                None => (self.buffer.len(), self.buffer.len()),
            };
            self.number += 1;
            let text = plain(&self.buffer[self.begin..end], self.number).to_vec();
            (self.begin, self.looked) = (next, next);
            if !matches!(text.trim_ascii_start(), [] | [b'#', ..]) {
                let number = self.number;
                return Ok(Next::Line(Line { number, text }));
            }
        }
    }

    /// Reads on; false if one would have to wait.
    fn read(&mut self) -> io::Result<bool> {
        let ready = poll::wait(&[self.to_read()], Some(Duration::ZERO))?;
        if ready != [true] {
            return Ok(false);
        }
        self.buffer.drain(..self.begin);
        self.looked -= self.begin;
        self.begin = 0;
        let before = self.buffer.len();
        self.buffer.resize(before + PIECE, 0);
        let count = self.file.read(&mut self.buffer[before..]);
        self.buffer
            .truncate(before + count.as_ref().copied().unwrap_or(0));
        self.ended = count? == 0;
        Ok(true)
    }

    /// To be waited for after [`Next::Later`].
    pub fn to_read(&self) -> (RawFd, Interest) {
        (self.file.as_raw_fd(), Interest::Read)
    }
}

/// A line without what only belongs to the file.
fn plain(line: &[u8], number: u64) -> &[u8] {
    let line = match line.strip_prefix(BYTE_ORDER_MARK) {
        Some(rest) if number == 1 => rest,
        _ => line,
    };
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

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
        let found = all(&mut of(texts.join("\n").as_bytes()));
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
