//! Sessions created within the job. Orphans, such as daemons, are found by their session ID.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::home::interface::Settings;
use crate::sys::ids::Pid;
use crate::sys::procfs;

/// The size of a session ID in the record.
const SID_LEN: usize = 4;

/// What a process inherits from its parent.
#[derive(Clone)]
pub struct Inherited {
    pub settings: Settings,
    pub native: bool,
    pub exceeded_cpu_mask: bool,
}

/// The sessions, with what their processes inherit, and a record of them that outlives the warden.
pub struct Sessions {
    pub(super) by_sid: HashMap<Pid, Inherited>,
    initial: Inherited,
    record: File,
    /// The job's ancestors, one of which adopts its orphans.
    pub(super) ancestors: Vec<Pid>,
}

impl Sessions {
    /// `record` is empty, or was written by the previous warden.
    pub fn new(record: File, ancestors: Vec<Pid>, settings: &Settings) -> io::Result<Sessions> {
        let mut bytes = vec![0; record.metadata()?.len() as usize];
        record.read_exact_at(&mut bytes, 0)?;
        let (count, sids) = bytes.split_at(bytes.len().min(SID_LEN));
        let decode = |bytes: &[u8]| {
            bytes
                .try_into()
                .map_or(0, |bytes: [u8; SID_LEN]| i32::from_le_bytes(bytes))
        };
        let sids = sids.as_chunks::<SID_LEN>().0.iter();
        let sids = sids.map(|it| Pid(i32::from_le_bytes(*it)));
        let initial = Inherited {
            settings: settings.clone(),
            native: false,
            exceeded_cpu_mask: false,
        };
        Ok(Sessions {
            by_sid: sids
                .take(decode(count).max(0) as usize)
                .map(|sid| (sid, initial.clone()))
                .collect(),
            initial,
            record,
            ancestors,
        })
    }

    /// The job's initial settings, for processes whose parent is unknown.
    pub fn initial(&self) -> Inherited {
        self.initial.clone()
    }

    /// The children of the job's ancestors, as far as they may belong to the job. Only its parent can
    /// have those on any thread, through `CLONE_PARENT`.
    pub(super) fn possible_orphans(&self) -> Vec<Pid> {
        let Some((parent, others)) = self.ancestors.split_first() else {
            return Vec::new();
        };
        let adopted = |&Pid(pid): &Pid| procfs::thread_children(pid, procfs::living(pid));
        let adopted = others.iter().flat_map(adopted).map(Pid);
        super::children_of(*parent).chain(adopted).collect()
    }

    pub fn write(&self) -> io::Result<()> {
        let count = self.by_sid.len() as i32;
        let words = std::iter::once(count).chain(self.by_sid.keys().map(|sid| sid.0));
        let bytes: Vec<u8> = words.flat_map(|word| word.to_le_bytes()).collect();
        self.record.write_all_at(&bytes, 0)
    }
}

/// The ancestors of a process, nearest first.
pub fn ancestors(pid: Pid) -> Vec<Pid> {
    let parents = super::lineage(pid).skip(1);
    // The parent of a PID namespace's init is 0.
    parents.take_while(|pid| *pid > Pid(0)).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::parent_id;

    use super::*;
    use crate::sys::trial::{Crowd, count_reads};
    use crate::sys::unix;

    #[test]
    fn sessions_survive_a_warden_restart() {
        let record = unix::memfd(c"sessions").unwrap();
        let settings = Settings {
            locked: true,
            ..Settings::default()
        };
        let sessions =
            || Sessions::new(record.try_clone().unwrap(), Vec::new(), &settings).unwrap();
        let mut previous = sessions();
        assert!(previous.by_sid.is_empty());
        for sid in [7, 8, 9].map(Pid) {
            let inherited = previous.initial();
            previous.by_sid.insert(sid, inherited);
        }
        previous.write().unwrap();
        previous.by_sid.retain(|sid, _| *sid == Pid(8));
        previous.write().unwrap();
        let next = sessions();
        let [(Pid(8), inherited)] = *next.by_sid.iter().collect::<Vec<_>>() else {
            panic!("{:?}", next.by_sid.keys());
        };
        assert!(inherited.settings.locked);
    }

    #[test]
    fn the_threads_of_a_grandparent_are_not_searched_for_orphans() {
        const THREADS: usize = 50;
        let (crowd, record) = (Crowd::start(), unix::memfd(c"sessions").unwrap());
        let ancestors = vec![crowd.parent(), Pid(std::process::id() as i32)];
        let sessions = Sessions::new(record, ancestors, &Settings::default()).unwrap();
        let (end, mut found) = (std::sync::Barrier::new(THREADS + 1), Vec::new());
        let reads = std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| end.wait());
            }
            let reads = count_reads(|| found = sessions.possible_orphans());
            end.wait();
            reads
        });
        assert!(found.contains(&crowd.member()));
        assert!(reads < THREADS, "{reads}");
    }

    #[test]
    fn ancestors_begin_with_the_parent() {
        let ancestors = ancestors(Pid(std::process::id() as i32));
        assert_eq!(ancestors.first(), Some(&Pid(parent_id() as i32)));
        assert!(!ancestors.contains(&Pid(0)));
    }
}
