//! Detects that a running program was overwritten. Natively, `ETXTBSY` prevents that.

use std::fs::{File, Metadata};
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;

use super::files;
use crate::mrc::protocol::{MAX_DATA, Time};

/// The contents of a file when it was executed. Times alone would also report `touch` and `rm`.
pub struct Program {
    digest: u64,
    /// The change time at which the file last had this digest.
    verified: Time,
}

impl Program {
    /// `earlier` is from a previous execution of the same file.
    pub fn new(file: &File, earlier: Option<Program>) -> io::Result<Program> {
        let verified = change_time(&file.metadata()?);
        match earlier {
            Some(earlier) if earlier.verified == verified => Ok(earlier),
            _ => digest(file).map(|digest| Program { digest, verified }),
        }
    }

    pub fn is_intact(&mut self, file: &File) -> io::Result<bool> {
        let changed = change_time(&file.metadata()?);
        if changed == self.verified {
            return Ok(true);
        }
        // A write sets the time before it changes the data.
        let is_settled = files::is_settled(changed);
        let is_intact = digest(file)? == self.digest;
        if is_intact && is_settled {
            self.verified = changed;
        }
        Ok(is_intact)
    }
}

fn change_time(metadata: &Metadata) -> Time {
    (metadata.ctime(), metadata.ctime_nsec())
}

fn digest(file: &File) -> io::Result<u64> {
    let mut hasher = DefaultHasher::new();
    for offset in (0..file.metadata()?.len()).step_by(MAX_DATA as usize) {
        hasher.write(&files::read(file, offset, MAX_DATA)?);
    }
    Ok(hasher.finish())
}
