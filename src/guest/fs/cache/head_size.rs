//! Decides how much of a file to read with its open: as much as the program read of it last time,
//! or else of the previous file with that extension, or else of the previous file.

use std::collections::BTreeMap;

use super::history::History;
use super::store::key;
use crate::guest::fs::file::Read;
use crate::sys::ids::Fd;

/// Sizes are counted in these. One covers the two reads of the dynamic loader.
const UNIT: u64 = 1024;
const MAX_EXTENSIONS: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    units: u8,
    /// The program calls `fstat` after it has read.
    pub needs_access_time: bool,
    pub is_library: bool,
}

impl Usage {
    pub fn bytes(self) -> u64 {
        u64::from(self.units) * UNIT
    }
}

#[derive(Clone, Copy)]
pub struct Choice {
    pub usage: Usage,
    key: Option<u64>,
    is_recorded: bool,
    extension: u64,
}

struct Opened {
    fd: Fd,
    choice: Choice,
    size: u64,
    /// The end of what the program has tried to read.
    wanted: u64,
    needs_access_time: bool,
    is_library: bool,
}

#[derive(Default)]
pub struct HeadSize {
    last: Option<Opened>,
    by_extension: BTreeMap<u64, Usage>,
    default: Usage,
}

impl HeadSize {
    /// `key` identifies the path in the history.
    pub fn choose(&mut self, history: &History, key: Option<u64>, name: &[u8]) -> Choice {
        self.learn(history);
        let extension = extension(name);
        let recorded = key.and_then(|key| history.get(key));
        let usage = match recorded.as_deref() {
            Some(&[units, flags]) => Usage {
                units,
                needs_access_time: flags & 1 != 0,
                is_library: flags & 2 != 0,
            },
            _ => *self.by_extension.get(&extension).unwrap_or(&self.default),
        };
        Choice {
            usage,
            key,
            is_recorded: recorded.is_some(),
            extension,
        }
    }

    pub fn on_open(&mut self, fd: Fd, choice: Choice, size: u64) {
        self.last = Some(Opened {
            fd,
            choice,
            size,
            wanted: 0,
            needs_access_time: false,
            is_library: false,
        });
    }

    pub fn last_fd(&self) -> Option<Fd> {
        self.last.as_ref().map(|last| last.fd)
    }

    pub fn on_read(&mut self, fd: Fd, read: &Read) {
        if let Some(last) = self.last.as_mut().filter(|last| last.fd == fd) {
            let end = read.offset.unwrap_or(last.wanted).saturating_add(read.len);
            last.wanted = last.wanted.max(end);
        }
    }

    pub fn on_stat(&mut self, fd: Fd) {
        if let Some(last) = self.last.as_mut().filter(|last| last.fd == fd) {
            last.needs_access_time |= last.wanted > 0;
        }
    }

    pub fn on_library(&mut self, fd: Fd) {
        if let Some(last) = self.last.as_mut().filter(|last| last.fd == fd) {
            last.is_library = true;
        }
    }

    pub fn learn(&mut self, history: &History) {
        let Some(last) = self.last.take() else {
            return;
        };
        let units = match last.wanted >= last.size {
            true => u8::MAX,
            false => last.wanted.div_ceil(UNIT).try_into().unwrap_or(u8::MAX),
        };
        let usage = Usage {
            units,
            needs_access_time: last.needs_access_time,
            is_library: last.is_library,
        };
        self.default.units = units;
        if self.by_extension.len() == MAX_EXTENSIONS {
            self.by_extension.clear();
        }
        self.by_extension.insert(last.choice.extension, usage);
        // A right guess is recorded too: an open ahead has to guess earlier.
        let is_new = !last.choice.is_recorded || usage != last.choice.usage;
        if let Some(key) = last.choice.key.filter(|_| is_new) {
            let flags = u8::from(usage.needs_access_time) | u8::from(usage.is_library) << 1;
            history.put(key, &[units, flags]);
        }
    }
}

/// Identifies the last extension that is not a number.
fn extension(name: &[u8]) -> u64 {
    let parts = Vec::from_iter(name.split(|byte| *byte == b'.').skip(1));
    key(parts.iter().rfind(|it| !it.iter().all(u8::is_ascii_digit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_and_modules_are_told_apart() {
        let (history, mut sizes) = (History::default(), HeadSize::default());
        let mut open = |name: &str, len| {
            let choice = sizes.choose(&history, None, name.as_bytes());
            sizes.on_open(Fd(3), choice, 9000);
            sizes.on_read(Fd(3), &Read::new(vec![(0, len)], None).unwrap());
            choice.usage.units
        };
        assert_eq!([open("libc.so.6", 832), open("a.pyc", 9001)], [0, 1]);
        assert_eq!([open("b.abi3.so", 832), open("b.pyc", 9001)], [1, 255]);
    }
}
