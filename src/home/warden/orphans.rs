//! Processes whose parents have ended before they were seen: they are found by the session that they are in.

use std::io;

use crate::home::warden::state::Warden;
use crate::sys::procfs::{self, Stat};
use crate::sys::seccomp::Notification;
use crate::sys::tracked;

impl Warden {
    /// A process begins a session.
    pub fn session_begins(&mut self, notification: &Notification) -> io::Result<()> {
        let Ok(pid) = tracked::tgid(notification.pid) else {
            return Ok(());
        };
        self.know(pid);
        // The leader of a group cannot.
        if procfs::stat(pid).is_ok_and(|stat| stat.pgrp != pid) {
            let inherited = self.inherited_of(pid);
            self.sessions.by_number.insert(pid, inherited);
            self.sessions.write()?;
        }
        Ok(())
    }

    /// Adds those whose parents have ended before they were seen, and forgets sessions in which nobody is left.
    pub fn find_orphans(&mut self) {
        if self.sessions.by_number.is_empty() {
            return;
        }
        let session = |pid: &i32| procfs::stat(*pid).ok().map(|stat| stat.session);
        let mut alive: Vec<i32> = self.procs.keys().filter_map(session).collect();
        for pid in std::mem::take(&mut self.sessions.above) {
            // Those who have ended take nobody.
            let Ok(children) = procfs::children(pid) else {
                continue;
            };
            self.sessions.above.push(pid);
            for child in children {
                if let Ok(stat) = procfs::stat(child)
                    && self.adopt(child, &stat)
                {
                    alive.push(stat.session);
                }
            }
        }
        let before = self.sessions.by_number.len();
        self.sessions
            .by_number
            .retain(|number, _| alive.contains(number));
        if self.sessions.by_number.len() != before
            && let Err(error) = self.sessions.write()
        {
            log::warn!("session record: {error}");
        }
    }

    fn adopt(&mut self, pid: i32, stat: &Stat) -> bool {
        let Some(inherited) = self.sessions.by_number.get(&stat.session) else {
            return false;
        };
        if self.alive(pid) || stat.is_over() || !self.is_ours(pid) {
            return false;
        }
        let inherited = inherited.clone();
        self.add_heir(pid, inherited);
        true
    }
}
