//! Decides how much of a file to read with its open: as much as the program read of it last time,
//! or else of the previous file.

use super::history::History;
use super::open_file::Read;
use crate::sys::ids::Fd;

/// Sizes are counted in these. One covers the two reads of the dynamic loader.
const UNIT: u64 = 1024;
const MAX_UNITS: u8 = 128;

struct Opened {
    fd: Fd,
    key: Option<u64>,
    size: u64,
    /// The end of what the program has tried to read.
    wanted: u64,
}

#[derive(Default)]
pub struct HeadSize {
    last: Option<Opened>,
    chosen: u8,
    default: u8,
}

impl HeadSize {
    /// `key` identifies the path in the history.
    pub fn choose(&mut self, history: &History, key: Option<u64>) -> u64 {
        self.learn(history);
        let recorded = key.and_then(|key| history.get(key)?.first().copied());
        self.chosen = recorded.unwrap_or(self.default).min(MAX_UNITS);
        u64::from(self.chosen) * UNIT
    }

    pub fn on_open(&mut self, fd: Fd, key: Option<u64>, size: u64) {
        self.last = Some(Opened {
            fd,
            key,
            size,
            wanted: 0,
        });
    }

    pub fn last_fd(&self) -> Option<Fd> {
        self.last.as_ref().map(|last| last.fd)
    }

    pub fn on_read(&mut self, fd: Fd, read: Read) {
        if let Some(last) = self.last.as_mut().filter(|last| last.fd == fd) {
            let end = read.offset.unwrap_or(last.wanted).saturating_add(read.len);
            last.wanted = last.wanted.max(end);
        }
    }

    pub fn learn(&mut self, history: &History) {
        let Some(last) = self.last.take() else {
            return;
        };
        self.default = match last.wanted >= last.size {
            true => MAX_UNITS,
            false => last.wanted.div_ceil(UNIT).min(MAX_UNITS.into()) as u8,
        };
        if let Some(key) = last.key.filter(|_| self.default != self.chosen) {
            history.put(key, &[self.default]);
        }
    }
}
