//! Translates user and group IDs between launcher and target.
//!
//! The IDs of the launching user and those of the job are exchanged; all others keep their numbers.
//! An ID that the job's user namespace does not map is *hidden*: it is shown as the job's own,
//! because the kernel refuses to change a file with an unmapped owner.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::Client;
use crate::mrc::protocol::{Attr, Changes, Credentials, Ino, O_EXECUTE};
use crate::sys::process;

struct IdMap {
    launcher: u32,
    job: u32,
    mapped: Vec<Range<u64>>,
}

impl IdMap {
    fn new(launcher: u32, job: u32, file: &str) -> IdMap {
        let range = |line: &str| {
            let mut numbers = line.split_whitespace().flat_map(str::parse::<u64>);
            let first = numbers.next()?;
            Some(first..first + numbers.nth(1)?)
        };
        // A kernel without user namespaces has no such file.
        let text = std::fs::read_to_string(file).unwrap_or_else(|_| format!("0 0 {}", u32::MAX));
        let mapped = text.lines().filter_map(range).collect();
        IdMap {
            launcher,
            job,
            mapped,
        }
    }

    /// Works in both directions.
    fn translate(&self, id: u32) -> u32 {
        match id {
            _ if id == self.launcher => self.job,
            _ if id == self.job => self.launcher,
            _ => id,
        }
    }

    fn hides(&self, id: u32) -> bool {
        let id = self.translate(id).into();
        !self.mapped.iter().any(|range| range.contains(&id))
    }

    fn show(&self, id: u32) -> u32 {
        if self.hides(id) {
            self.job
        } else {
            self.translate(id)
        }
    }
}

/// Shared by all exports.
pub struct Owners {
    users: IdMap,
    groups: IdMap,
    launcher: Credentials,
    /// The job has been shown a false ID, where natively it could have copied the true one.
    misinformed: AtomicBool,
    warned: AtomicBool,
}

impl Owners {
    /// The caller must be in the job's user namespace.
    pub fn new(launcher: Credentials) -> Owners {
        Owners {
            users: IdMap::new(launcher.uid, process::uid(), "/proc/self/uid_map"),
            groups: IdMap::new(launcher.gid, process::gid(), "/proc/self/gid_map"),
            launcher,
            misinformed: false.into(),
            warned: false.into(),
        }
    }

    /// The owner and group that the job sees.
    pub fn show(&self, attr: &Attr) -> (u32, u32) {
        if self.hidden(attr) != (None, None) {
            self.misinformed.store(true, Relaxed);
        }
        (self.users.show(attr.uid), self.groups.show(attr.gid))
    }

    /// The hidden owner and group of a file, if the launching user may give them to other files.
    fn hidden(&self, attr: &Attr) -> (Option<u32>, Option<u32>) {
        let is_root = self.launcher.uid == 0;
        let is_member = is_root || self.launcher.groups.contains(&attr.gid);
        (
            (is_root && self.users.hides(attr.uid)).then_some(attr.uid),
            (is_member && self.groups.hides(attr.gid)).then_some(attr.gid),
        )
    }

    /// Warns once if the attributes that the job has set may be an incomplete copy.
    pub fn check_copy(&self, result: &Attr) {
        if self.misinformed.load(Relaxed) && self.hidden(result) == (None, None) {
            self.warn();
        }
    }

    fn warn(&self) {
        if !self.warned.swap(true, Relaxed) {
            let warning = "mrc: warning: the job cannot see the group or owner of some files, so \
                           copies may get the wrong one (--no-namespace avoids this)\n";
            let _ = io::stderr().write_all(warning.as_bytes());
        }
    }
}

impl Client {
    /// Replaces the job's IDs in `changes` with the launcher's.
    ///
    /// A thread that gives its new file the apparent IDs or the exact mtime of its input file is
    /// copying attributes, as `sed -i` and `cp -p` do. The new file then gets the hidden IDs. That can
    /// be wrong, as for `install -g`, so the user is warned.
    pub fn translate_owner(&self, tid: u32, ino: Ino, changes: &mut Changes) {
        let owners = &self.owners;
        changes.uid = changes.uid.map(|id| owners.users.translate(id));
        changes.gid = changes.gid.map(|id| owners.groups.translate(id));
        let created = (self.state().files.values())
            .filter(|file| (file.opener, file.attr.ino) == (tid, ino))
            .find_map(|file| Some((file.input?, file.attr)));
        let Some((input, output)) = created else {
            return;
        };
        let copies_time = changes.times.is_some_and(|[_, mtime]| mtime == input.mtime);
        let (uid, gid) = owners.hidden(&input);
        if copies_time || changes.uid == Some(owners.launcher.uid) {
            changes.uid = uid.or(changes.uid);
        }
        if copies_time || changes.gid == Some(owners.launcher.gid) {
            changes.gid = gid.or(changes.gid);
        }
        let is_inferred =
            |hidden: Option<u32>, new, old| hidden == new && hidden.is_some_and(|id| id != old);
        if is_inferred(uid, changes.uid, output.uid) || is_inferred(gid, changes.gid, output.gid) {
            owners.warn();
        }
    }

    /// The latest of the files that the thread has open for reading.
    pub fn input_of(&self, tid: u32) -> Option<Attr> {
        (self.state().files.values())
            .filter(|file| file.opener == tid)
            .filter(|file| file.flags & (libc::O_ACCMODE | O_EXECUTE) == libc::O_RDONLY)
            .max_by_key(|file| file.handle)
            .map(|file| file.attr)
    }
}
