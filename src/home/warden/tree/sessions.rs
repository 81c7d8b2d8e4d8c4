//! Sessions created within the job. Orphans, such as daemons, are found by their session ID.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::home::interface::Settings;
use crate::sys::procfs;

/// The size of a session ID in the record.
const NUMBER: usize = 4;

/// What a process inherits from its parent.
#[derive(Clone)]
pub struct Inherited {
    pub settings: Settings,
    pub native: bool,
    pub saw_more: bool,
}

/// The sessions, with what their processes inherit, and a record of them that outlives the warden.
pub struct Sessions {
    pub(super) by_number: HashMap<i32, Inherited>,
    first: Inherited,
    record: File,
    /// The job's ancestors, one of which adopts its orphans.
    pub(super) above: Vec<i32>,
}

impl Sessions {
    /// `record` is empty, or was written by the previous warden.
    pub fn new(record: File, above: Vec<i32>, settings: &Settings) -> io::Result<Sessions> {
        let mut bytes = vec![0; record.metadata()?.len() as usize];
        record.read_exact_at(&mut bytes, 0)?;
        let (count, numbers) = bytes.split_at(bytes.len().min(NUMBER));
        let number = |bytes: &[u8]| {
            bytes
                .try_into()
                .map_or(0, |bytes: [u8; NUMBER]| i32::from_le_bytes(bytes))
        };
        let numbers = numbers.chunks_exact(NUMBER).map(number);
        let first = Inherited {
            settings: settings.clone(),
            native: false,
            saw_more: false,
        };
        Ok(Sessions {
            by_number: numbers
                .take(number(count).max(0) as usize)
                .map(|number| (number, first.clone()))
                .collect(),
            first,
            record,
            above,
        })
    }

    /// The job's initial settings, for processes whose parent is unknown.
    pub fn first(&self) -> Inherited {
        self.first.clone()
    }

    pub fn write(&self) -> io::Result<()> {
        let count = self.by_number.len() as i32;
        let words = std::iter::once(&count).chain(self.by_number.keys());
        let bytes: Vec<u8> = words.flat_map(|word| word.to_le_bytes()).collect();
        self.record.write_all_at(&bytes, 0)
    }
}

/// The ancestors of a process, nearest first.
pub fn above(pid: i32) -> Vec<i32> {
    let parent = |pid: &i32| procfs::stat(*pid).ok().map(|stat| stat.ppid);
    let parents = std::iter::successors(parent(&pid), parent);
    // The parent of a PID namespace's init is 0.
    parents.take_while(|pid| *pid > 0).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::parent_id;

    use super::*;
    use crate::sys::unix;

    #[test]
    fn the_next_warden_knows_the_sessions_of_the_last() {
        let record = unix::memfd(c"sessions").unwrap();
        let settings = Settings {
            locked: true,
            ..Settings::default()
        };
        let sessions =
            || Sessions::new(record.try_clone().unwrap(), Vec::new(), &settings).unwrap();
        let mut first = sessions();
        assert!(first.by_number.is_empty());
        for number in [7, 8, 9] {
            let inherited = first.first();
            first.by_number.insert(number, inherited);
        }
        first.write().unwrap();
        first.by_number.retain(|number, _| *number == 8);
        first.write().unwrap();
        let next = sessions();
        let [(8, inherited)] = *next.by_number.iter().collect::<Vec<_>>() else {
            panic!("{:?}", next.by_number.keys());
        };
        assert!(inherited.settings.locked);
    }

    #[test]
    fn parents_are_followed_to_the_top() {
        let above = above(std::process::id() as i32);
        assert_eq!(above.first(), Some(&(parent_id() as i32)));
        assert!(!above.contains(&0));
    }
}
