//! The files in which checkpoint state outlives a warden. The supervisor keeps them open.

use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::sys::unix;
use crate::wire::frame::{read_frame, to_frame};

const MAX_LEN: usize = 1 << 24;

pub struct Records {
    pub(super) thaws: Record,
    pub(super) handover: Record,
}

impl Records {
    pub fn create() -> io::Result<Records> {
        Ok(Records {
            thaws: Record(unix::memfd(c"thaws")?),
            handover: Record(unix::memfd(c"series")?),
        })
    }
}

pub(super) struct Record(File);

impl Record {
    /// What the previous warden has written last, or the default.
    pub fn read<T: DeserializeOwned + Default>(&mut self) -> T {
        let read = (self.0.rewind()).and_then(|()| read_frame(&mut self.0, MAX_LEN));
        read.unwrap_or_default()
    }

    pub fn write(&self, value: &impl Serialize) -> io::Result<()> {
        self.0.write_all_at(&to_frame(value), 0)
    }
}
