//! Files of `/proc` in which the guest reads of itself. They are open at home, and their descriptors are as any others; what is read from them
//! is made here ([`crate::guest::told`]). As from the kernel, a read goes on in the text of the one before it, also where the guest has moved
//! since, and one at the beginning gets a new text.

use crate::image::OwnFile;
use crate::sys::own_files::File;

/// One open file.
#[derive(Clone, Debug)]
pub struct Look {
    pub file: File,
    /// As home names it.
    pub path: String,
    /// The same for all descriptors of it that the process has made here.
    pub id: u64,
    /// Its position, where that is known: it counts only while the descriptor has it alone.
    pub at: Option<u64>,
    /// What the last read was given from, and where it ended.
    pub text: Vec<u8>,
    pub end: u64,
    /// The position at home is that of the same place in what is told there.
    pub placed: bool,
}

impl Look {
    pub fn new(path: &str, file: File) -> Look {
        Look {
            file,
            path: path.to_owned(),
            id: 0,
            at: Some(0),
            text: Vec::new(),
            end: 0,
            placed: false,
        }
    }

    /// One that was open when process `pid` came.
    pub fn arrived(own: &OwnFile, pid: i32) -> Option<Look> {
        Some(Look {
            text: own.text.clone(),
            end: own.read,
            at: None,
            ..Look::new(&own.path, File::of(&own.path, pid)?)
        })
    }

    /// As an image has it.
    pub fn image(&self, fd: i32) -> OwnFile {
        OwnFile {
            fd,
            path: self.path.clone(),
            text: self.text.clone(),
            read: self.end,
        }
    }

    /// Whether the guest has read any of what it was told here, and not all.
    pub fn is_begun(&self) -> bool {
        self.is_read() && self.end < self.text.len() as u64
    }

    pub fn is_read(&self) -> bool {
        self.end > 0 && !self.text.is_empty()
    }
}

/// What a guest's looks have in common.
#[derive(Debug, Default)]
pub struct Looks {
    /// A position that home has not been told yet.
    pub unsaved: Option<(i32, u64)>,
    /// The number of the last one that was opened; 0: there never was one.
    pub last: u64,
}
