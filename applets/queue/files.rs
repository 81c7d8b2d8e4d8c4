//! Which files a queue reads and writes.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use mos::sys::launch::plain;

use super::lines::{Line, Lines};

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
        Ok(Failures {
            path: path.to_owned(),
            file: new().map_err(|error| about(path, &error))?,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Adds a command as it stood in its file.
    pub fn add(&mut self, line: &Line) -> io::Result<()> {
        let text = [&line.text[..], b"\n"].concat();
        let written = self.file.write_all(&text);
        written.map_err(|error| about(&self.path, &error))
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
