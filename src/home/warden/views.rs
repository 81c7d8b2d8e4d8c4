//! Shared views of files. A process that is away sees its files as they were when it left, so it leaves only while nobody writes
//! those that it shares: a lease on each tells the warden when somebody is about to, who then waits until it is home.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::home::mover::stubs::in_stub;
use crate::home::mover::{Leases, View};
use crate::home::warden::proc::{Moving, Proc};
use crate::home::warden::safe::{Lease, LeasedFile};
use crate::home::warden::state::Warden;
use crate::sys::{lease, openers, procfs, unix, unseen};
use crate::wire::control::{FileName, Place, Target, ToMosd};
use crate::wire::frame::write_frame;

/// Whether a copy can stand in for a file whose writers cannot be detected.
fn may_copy(path: &Path, file: &File) -> bool {
    // The C library's character sets and the Java runtime, wherever they are installed.
    const INSTALLED: [&str; 2] = ["gconv-modules.cache", "lib/modules"];
    // Fontconfig replaces its files. SSSD's entries expire, and its clients then ask the daemon.
    const CACHES: [&str; 2] = ["/var/cache/fontconfig", "/var/lib/sss/mc"];
    openers::is_of_system(path)
        || INSTALLED.iter().any(|name| path.ends_with(name))
        || CACHES.iter().any(|dir| path.starts_with(dir))
        || file
            .metadata()
            .is_ok_and(|meta| meta.permissions().readonly())
}

/// Takes a lease on a file. Returns `None` if none is available and none is needed.
fn lease(view: &View) -> Result<Option<File>, String> {
    let why = || format!("it shares memory: {}", view.path);
    let file = unseen::open(Path::new(&view.path)).map_err(|_| why())?;
    if !file.metadata().is_ok_and(|meta| meta.ino() == view.inode) {
        return Err(why());
    }
    match lease::take(&file) {
        Ok(()) => Ok(Some(file)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(format!(
            "it shares memory that is being written: {}",
            view.path
        )),
        Err(_) if unix::may_write(&view.path) => Err(why()),
        Err(_) if may_copy(Path::new(&view.path), &file) => Ok(None),
        Err(_) => Err(format!(
            "it shares memory that another user can write: {}",
            view.path
        )),
    }
}

impl Warden {
    /// A mover asks before it stops its process; when it is away, the leases are the process's.
    pub fn lend(&mut self, id: u64, views: &[View]) {
        let Some(mover) = self.movers.get_mut(&id) else {
            return;
        };
        let pid = mover.pid;
        let born = self.procs.get(&pid).map_or(0, |proc| proc.born);
        let taken: Result<Vec<Option<File>>, String> = views.iter().map(lease).collect();
        let answer = match taken {
            Ok(files) => {
                let kept = files.into_iter().flatten();
                let kept = kept.map(|file| self.lender.keep(LeasedFile { pid, born, file }));
                mover.leases = kept.collect();
                Leases::Taken
            }
            Err(why) => Leases::Refused(why),
        };
        // The mover has told mosd the same, until it ends.
        self.tell_lent();
        let Some(mover) = self.movers.get_mut(&id) else {
            return;
        };
        if let Err(error) = write_frame(&mut mover.stream, &answer) {
            log::debug!("the mover of {} is gone: {error}", mover.pid);
        }
    }

    /// Tells mosd what has been lent and given back.
    pub fn tell_lent(&mut self) {
        for news in self.lender.news() {
            self.to_mosd(&news);
        }
    }

    /// The same to a new mosd.
    pub fn tell_all_lent(&mut self) {
        self.lender.news();
        let leases = self.procs.values().flat_map(|proc| &proc.leases);
        let leases = leases.chain(self.movers.values().flat_map(|mover| &mover.leases));
        let lent: Vec<ToMosd> = leases.map(Lease::is_lent).collect();
        lent.iter().for_each(|lent| self.to_mosd(lent));
    }

    /// mosd has somebody wait for a file.
    pub fn hear_wanted(&mut self, file: FileName) {
        let leases = self.procs.values_mut().flat_map(|proc| &mut proc.leases);
        let movers = self.movers.values_mut();
        let leases = leases.chain(movers.flat_map(|mover| &mut mover.leases));
        leases.for_each(|lease| lease.hear(file));
    }

    /// A host asks before its guest maps another file shared, of which a descriptor of thread `tid` is given.
    pub fn lend_view(&mut self, ctl: u64, pid: i32, (tid, fd): (i32, i32)) -> bool {
        let link = format!("/proc/{pid}/task/{tid}/fd/{fd}");
        let Some(proc) = self.procs.get_mut(&pid) else {
            return false;
        };
        let (Ok(path), Ok(meta)) = (std::fs::read_link(&link), std::fs::metadata(&link)) else {
            return false;
        };
        let (Some(path), inode) = (path.to_str().map(str::to_owned), meta.ino()) else {
            return false;
        };
        // Nobody else than its host speaks for it.
        match lease(&View { path, inode }) {
            Ok(file) if proc.ctl == Some(ctl) => {
                let born = proc.born;
                let kept = file.map(|file| self.lender.keep(LeasedFile { pid, born, file }));
                proc.leases.extend(kept);
                true
            }
            _ => false,
        }
    }

    /// What a warden before this one has lent. Where its processes are their hosts will say; it is given back when they are at home.
    pub fn inherit(&mut self) {
        for (pid, born, lease) in self.lender.inherit() {
            if procfs::stat(pid).is_ok_and(|stat| stat.start_time == born) {
                self.know(pid);
            }
            let proc = self.procs.get_mut(&pid);
            if let Some(proc) = proc.filter(|proc| proc.born == born) {
                proc.leases.push(lease);
            }
        }
    }

    /// What a mover has lent goes with its process, if that may be away.
    pub fn hand_on(&mut self, id: u64) {
        let Some(mover) = self.movers.get_mut(&id) else {
            return;
        };
        if let Some(proc) = self.procs.get_mut(&mover.pid) {
            // It may have got others already, for what it has mapped there.
            proc.leases.append(&mut mover.leases);
            proc.seen_home = false;
        }
    }

    /// Away processes whose leases are wanted come home.
    pub fn recall(&mut self) {
        let leased = self
            .procs
            .iter()
            .filter(|(_, proc)| !proc.leases.is_empty());
        let leased: Vec<i32> = leased.map(|(pid, _)| *pid).collect();
        leased.into_iter().for_each(|pid| self.recall_one(pid));
    }

    /// The same of one, as soon as a move of it is over: before another order is taken, which would keep it away. If the host that it has
    /// come to does not speak for it yet, it is told when it does.
    pub fn recall_one(&mut self, pid: i32) {
        let wanted = |proc: &&Proc| {
            let idle = proc.moving.is_none() && proc.place != Place::Home;
            idle && proc.leases.iter().any(Lease::is_wanted)
        };
        if self.procs.get(&pid).filter(wanted).is_some() {
            log::debug!("process {pid} is called home: somebody writes what it maps");
            self.order(pid, Moving::new(None, Target::Home));
        }
    }

    /// It is at home for sure.
    pub fn give_back(&mut self, pid: i32) {
        if let Some(proc) = self.procs.get_mut(&pid) {
            proc.leases.clear();
        }
    }

    /// Gives back what processes had that ended, or came home without a mover because their host died: those that have been at home for
    /// two looks in a row, and are in nobody's hands (a mover may be that of a warden before this one).
    pub fn sweep(&mut self) {
        let leased = self
            .procs
            .iter()
            .filter(|(_, proc)| !proc.leases.is_empty());
        let leased: Vec<i32> = leased.map(|(pid, _)| *pid).collect();
        for pid in leased {
            let alive = self.alive(pid);
            let traced = procfs::status(pid).is_ok_and(|status| status.tracer != 0);
            let busy = self.has_mover(pid) || traced || in_stub(pid);
            let Some(proc) = self.procs.get_mut(&pid) else {
                continue;
            };
            let home = proc.place == Place::Home && proc.moving.is_none() && !busy;
            if !alive || (home && proc.seen_home) {
                proc.leases.clear();
            }
            proc.seen_home = home;
        }
    }
}
