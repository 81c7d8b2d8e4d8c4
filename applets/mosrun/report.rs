//! `--report FILE`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::{Mistake, mistake};
use crate::home::summary::ReportFile;
use crate::sys::launch::plain;

/// Parses `--report FILE` or `--report=FILE`. Returns the file, and the words that follow.
pub fn parse<'a>(
    word: &OsStr,
    after: &'a [OsString],
) -> Result<(PathBuf, &'a [OsString]), Mistake> {
    let (file, rest) = match (word.as_bytes().strip_prefix(b"--report="), after) {
        (Some(file), _) => (OsStr::from_bytes(file), after),
        (None, [file, rest @ ..]) => (file.as_os_str(), rest),
        (None, []) => (OsStr::new(""), after),
    };
    // This also protects a program whose name was taken for the file.
    match Path::new(file)
        .extension()
        .is_some_and(|it| it == "html" || it == "json")
    {
        true => Ok((file.into(), rest)),
        false => mistake("--report needs a file whose name ends in .html or .json"),
    }
}

/// Fails unless the file can be written. The warden creates or replaces it once the job has started.
pub fn prepare(file: &Path, program: &[OsString]) -> io::Result<ReportFile> {
    let path = std::path::absolute(file)?;
    check(&path).map_err(|error| {
        io::Error::other(format!(
            "cannot write {}: {}",
            file.display(),
            plain(&error)
        ))
    })?;
    Ok(ReportFile {
        is_json: path.extension().is_some_and(|it| it == "json"),
        path: path.into_os_string().into_vec(),
        command: shortened(program),
    })
}

fn check(path: &Path) -> io::Result<()> {
    let is_new = path.symlink_metadata().is_err();
    let file = (File::options().append(true).create(true))
        .custom_flags(OFlags::NONBLOCK.bits() as i32)
        .open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    if !is_new {
        return Ok(());
    }
    // A full filesystem may still create empty files.
    let written = io::Write::write_all(&mut &file, b"\n");
    drop(file);
    std::fs::remove_file(path).and(written)
}

fn shortened(program: &[OsString]) -> Vec<String> {
    let (mut words, mut room) = (Vec::new(), ReportFile::MAX_COMMAND_CHARS);
    for word in program.iter().map(|it| it.to_string_lossy()) {
        match room.checked_sub(word.chars().count() + 1) {
            Some(left) => room = left,
            None => {
                words.push(word.chars().take(room).chain("...".chars()).collect());
                break;
            }
        }
        words.push(word.into_owned());
    }
    words
}
