//! Which files a queue reads and writes.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::sys::launch::plain;

use super::lines::Lines;
use super::split::Line;

/// `commands-file[,failed-file]`.
pub fn names(word: &OsStr) -> (&Path, Option<&Path>) {
    let path = |bytes| Path::new(OsStr::from_bytes(bytes));
    let bytes = word.as_bytes();
    match bytes.iter().position(|byte| *byte == b',') {
        Some(comma) => (path(&bytes[..comma]), Some(path(&bytes[comma + 1..]))),
        None => (path(bytes), None),
    }
}

/// A name that stays in its line, whatever is in it.
pub fn shown(path: &Path) -> String {
    path.to_string_lossy().replace(char::is_control, "?")
}

/// An error with the file that it is about.
pub fn about(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {}", shown(path), plain(error)))
}

/// The file that gets the commands that failed.
pub struct Failures {
    path: PathBuf,
    file: File,
    /// The same file, if it is a regular one, from which entries can be removed.
    reader: Option<File>,
    length: usize,
    /// Byte ranges of the entries for running commands, by line number.
    provisional: HashMap<u64, Range<usize>>,
    /// Byte ranges of the entries to remove.
    retracted: Vec<Range<usize>>,
}

impl Failures {
    /// Makes it new, or empties it.
    ///
    /// # Errors
    ///
    /// In words; also when it is the file that the commands are read from.
    pub fn create(path: &Path, commands: &Lines) -> io::Result<Failures> {
        if path.as_os_str().is_empty() {
            return Err(io::Error::other(
                "missing file name after the comma; expected COMMANDS-FILE,FAILED-FILE",
            ));
        }
        let new = || {
            let of = commands.metadata()?;
            let same = path
                .metadata()
                .is_ok_and(|meta| of.is_file() && (meta.dev(), meta.ino()) == (of.dev(), of.ino()));
            if same {
                return Err(io::Error::other(
                    "this is the commands file; use a different file for failed commands",
                ));
            }
            File::create(path)
        };
        let file = new().map_err(|error| about(path, &error))?;
        let is_regular = file.metadata()?.is_file();
        Ok(Failures {
            path: path.to_owned(),
            file,
            reader: is_regular.then(|| File::open(path).ok()).flatten(),
            length: 0,
            provisional: HashMap::new(),
            retracted: Vec::new(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Adds a command as it stood in its file. A fragment is replaced by a comment, so that a retry cannot run it.
    pub fn add(&mut self, line: &Line) -> io::Result<()> {
        if self.provisional.remove(&line.number).is_some() {
            return Ok(());
        }
        let text = match line.fault() {
            Some(fault) if line.is_fragment() => format!("# {fault}\n").into_bytes(),
            _ => [&line.text[..], b"\n"].concat(),
        };
        if let Err(error) = self.file.write_all(&text) {
            // Remove a partly written line. This is impossible for pipes and devices.
            let _ = self.file.set_len(self.length as u64);
            return Err(about(&self.path, &error));
        }
        self.length += text.len();
        Ok(())
    }

    /// Adds a running command, in case the queue is killed before that command exits.
    pub fn add_provisionally(&mut self, line: &Line) -> io::Result<()> {
        if self.reader.is_some() {
            let start = self.length;
            self.add(line)?;
            self.provisional.insert(line.number, start..self.length);
        }
        Ok(())
    }

    /// Marks the provisional entry of a successful command, if any, for removal by [`Failures::finish`].
    pub fn retract(&mut self, line: &Line) {
        self.retracted.extend(self.provisional.remove(&line.number));
    }

    /// Removes the retracted entries. Nothing may be added afterwards.
    pub fn finish(&mut self) -> io::Result<()> {
        self.retracted.sort_by_key(|range| range.start);
        self.compact().map_err(|error| about(&self.path, &error))
    }

    fn compact(&self) -> io::Result<()> {
        let Some(reader) = self.reader.as_ref().filter(|_| !self.retracted.is_empty()) else {
            return Ok(());
        };
        let mut text = vec![0; self.length];
        reader.read_exact_at(&mut text, 0)?;
        let (mut from, mut kept) = (0, 0);
        let end = self.length..self.length;
        for gap in self.retracted.iter().chain([&end]) {
            text.copy_within(from..gap.start, kept);
            kept += gap.start - from;
            from = gap.end;
        }
        // Empty lines keep the file valid until it is truncated.
        text[kept..].fill(b'\n');
        self.file.write_all_at(&text, 0)?;
        self.file.set_len(kept as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_ends_the_first_name() {
        let of = |word: &'static str| names(OsStr::new(word));
        assert_eq!(of("list"), (Path::new("list"), None));
        assert_eq!(of("a,b,c"), (Path::new("a"), Some(Path::new("b,c"))));
    }

    #[test]
    fn odd_names_stay_in_their_line() {
        let error = about(Path::new("a\n\x1b[2J"), &io::ErrorKind::NotFound.into());
        assert_eq!(error.to_string(), "a??[2J: entity not found");
    }
}
