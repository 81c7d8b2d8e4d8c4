//! Pieces of checkpoints of every version: sequences of chunks, and texts in them.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::image::store;
use crate::image::store::page_file::growing::Growing;
use crate::image::store::page_file::{Extent, Table};

/// The longest text: an image of 65,000 areas and 500 threads has less.
const LONGEST: u32 = 64 << 20;
/// Bytes that are read at once.
pub const PART: usize = 1 << 20;

pub type Reader = store::Reader<BufReader<File>>;

/// Reads a sequence of chunks that begins there.
pub fn reader(mut file: &File, at: u64, what: &[u8; 8]) -> io::Result<Reader> {
    file.seek(SeekFrom::Start(at))?;
    store::Reader::new(BufReader::with_capacity(PART, file.try_clone()?), what)
}

/// Where the texts begin: the last thing that is written, behind which the file says once more `what` it is.
pub fn end_of(file: &mut File, what: &[u8; 8]) -> io::Result<u64> {
    let mut end = [0; 16];
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(end.len() as u64)))?;
    file.read_exact(&mut end)?;
    let (at, mark) = end.split_at(8);
    match mark == what {
        true => Ok(u64::from_le_bytes(at.try_into().expect("eight bytes"))),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

pub fn read_text<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > LONGEST {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut text = vec![0; length as usize];
    from.read_exact(&mut text)?;
    ron::de::from_bytes(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// A checkpoint section that is corrupt or truncated.
#[derive(Debug)]
struct Damaged {
    section: String,
    /// Readers have only a descriptor; [`with_path`] adds the name.
    path: Option<PathBuf>,
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("checkpoint ")?;
        if let Some(path) = &self.path {
            write!(f, "{} ", path.display())?;
        }
        write!(f, "is damaged ({}); try an earlier one", self.section)
    }
}

impl std::error::Error for Damaged {}

/// Whether `error` reports a damaged checkpoint.
pub fn is_damaged(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(inner) if inner.is::<Damaged>())
}

/// Names the file in an error that reports a damaged checkpoint. Other errors are unchanged.
pub fn with_path(mut error: io::Error, path: &Path) -> io::Error {
    if let Some(Damaged { path: named, .. }) = error.get_mut().and_then(|e| e.downcast_mut()) {
        *named = Some(path.to_owned());
    }
    error
}

/// The file's own errors stay as they are.
pub fn damaged(error: &io::Error, what: &str) -> io::Error {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    match error.kind() {
        InvalidData | UnexpectedEof => {
            log::debug!("damaged checkpoint: {what}: {error}");
            let section = what.to_owned();
            io::Error::new(
                InvalidData,
                Damaged {
                    section,
                    path: None,
                },
            )
        }
        kind => io::Error::new(kind, format!("{what}: {error}")),
    }
}

pub fn write_text(out: &mut impl Write, what: &impl Serialize) -> io::Result<()> {
    let text = ron::to_string(what).map_err(io::Error::other)?;
    out.write_all(&(text.len() as u32).to_le_bytes())?;
    out.write_all(text.as_bytes())
}

/// What these processes have the same as in the earlier file becomes this one's too where the file system can do that. Else that one is needed, unless there
/// is so little that a copy is better: then later ones can do without it. `keep` gives it a name that lasts.
pub fn settle(
    file: &mut Growing,
    tables: &mut [&mut Table],
    earlier: &File,
    keep: impl FnOnce(&File) -> io::Result<String>,
) -> io::Result<Option<String>> {
    file.align()?;
    let share = |table: &mut &mut Table| {
        table.replace(|run| file.share(earlier, (run.offset, run.bytes())))
    };
    if tables.iter_mut().try_for_each(share).is_ok() {
        return Ok(None);
    }
    let bytes = |of_earlier: bool| -> u64 {
        let runs = tables.iter().flat_map(|table| table.runs());
        let runs = runs.filter(|run| run.earlier == of_earlier);
        runs.map(Extent::bytes).sum()
    };
    if bytes(true) > bytes(false)
        && let Ok(name) = keep(earlier)
    {
        return Ok(Some(name));
    }
    let mut pages = Vec::new();
    for table in tables {
        table.replace(|run| {
            pages.resize(run.bytes() as usize, 0);
            run.read(earlier, &mut pages)?;
            let at = file.end();
            file.write_at(at, &pages).map(|()| at)
        })?;
    }
    Ok(None)
}

/// Opens the earlier file that the checkpoint `file` needs: it is beside that.
pub fn needed(file: &File, name: &str) -> io::Result<File> {
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let beside = path.with_file_name(Path::new(name).file_name().unwrap_or_default());
    File::open(beside).map_err(|error| {
        let why =
            format!("it needs the earlier checkpoint {name}, which cannot be opened: {error}");
        io::Error::new(error.kind(), why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bad_data_is_reported_as_damage() {
        let report = |error| with_path(damaged(&error, "memory section"), Path::new("run.5"));
        let corrupt = report(io::ErrorKind::InvalidData.into());
        assert!(is_damaged(&corrupt));
        assert_eq!(
            corrupt.to_string(),
            "checkpoint run.5 is damaged (memory section); try an earlier one"
        );
        let unreadable = report(io::Error::other("I/O error"));
        assert!(!is_damaged(&unreadable));
        assert_eq!(unreadable.to_string(), "memory section: I/O error");
    }
}
