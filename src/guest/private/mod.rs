//! Private files (`mosrun -X`) whose contents are where the guest is.
//!
//! They are at home, and calls on them are made there as any others. But while its process is the only one of its tree, nobody else can see them. So the
//! contents of those that the guest reads and writes are fetched, and it has them open here as well, under the numbers that it knows. Home has space for
//! all that is written here, and is told of it before anything is done there for which that counts, and before the guest leaves.

mod borrow;
mod give;
mod permits;

use std::io;
use std::os::fd::AsFd;

use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::guest::thread::Call;
use crate::sys::abi;
use crate::sys::seccomp::Notification;
use crate::syscall::{self, Change, Fds, fork, grows};

/// Calls that move contents. They begin here what is done here.
const TRANSFERS: [u64; 10] = [
    abi::SYS_READ,
    abi::SYS_WRITE,
    abi::SYS_PREAD64,
    abi::SYS_PWRITE64,
    abi::SYS_READV,
    abi::SYS_WRITEV,
    abi::SYS_PREADV,
    abi::SYS_PWRITEV,
    abi::SYS_PREADV2,
    abi::SYS_PWRITEV2,
];
/// Other calls that a guest's kernel makes on what it has open.
const OWN: [u64; 5] = [
    abi::SYS_LSEEK,
    abi::SYS_FTRUNCATE,
    abi::SYS_FSYNC,
    abi::SYS_FDATASYNC,
    abi::SYS_FADVISE64,
];
/// Calls by which a program learns how long files are.
const LOOKING: [u64; 6] = [
    abi::SYS_STAT,
    abi::SYS_LSTAT,
    abi::SYS_FSTAT,
    abi::SYS_NEWFSTATAT,
    abi::SYS_STATX,
    abi::SYS_LSEEK,
];
/// Calls that concern a descriptor, or the name of its file, and no contents.
const OUTWARD: [u64; 9] = [
    abi::SYS_CLOSE,
    abi::SYS_DUP,
    abi::SYS_DUP2,
    abi::SYS_DUP3,
    abi::SYS_FLOCK,
    abi::SYS_FCHMOD,
    abi::SYS_FCHOWN,
    abi::SYS_OPENAT,
    abi::SYS_EPOLL_CTL,
];
/// Calls after which others may have what the guest has open, or that find a file by its name.
const SHARING: [u64; 6] = [
    abi::SYS_EXECVE,
    abi::SYS_EXECVEAT,
    abi::SYS_SENDMSG,
    abi::SYS_SENDMMSG,
    abi::SYS_CLOSE_RANGE,
    abi::SYS_TRUNCATE,
];
/// A file that is used less is not worth the way.
const FEW_USES: u32 = 4;
/// A file is written back before it is locked, because closing its handle would release the lock.
const F_SETLK: u64 = 6;
const F_SETLKW: u64 = 7;

/// Where a call is made.
enum MadeAt {
    Home,
    Here,
    /// At home, when the guest is there: it has its answer.
    Later,
}

impl Guest {
    /// Has the guest's own kernel make a call on a private file. False: it is for home, which knows all that it must.
    pub fn private_call(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let nr = notification.nr as u64;
        // What has begun at home is finished there.
        if !self.private.are_there || self.threads[t].resume.nr() == Some(nr) {
            return Ok(false);
        }
        let place = match TRANSFERS.contains(&nr) {
            true => self.transfer(t, notification)?,
            false if self.private.files.is_empty() => MadeAt::Home,
            false => self.other_call(t, notification)?,
        };
        match place {
            MadeAt::Home => return Ok(false),
            MadeAt::Later => {}
            MadeAt::Here => {
                self.weight.calls = self.weight.calls.saturating_sub(1);
                self.let_in(t)?;
                alive(self.permit(notification))?;
                self.let_through(t, notification)?;
            }
        }
        Ok(true)
    }

    fn transfer(&mut self, t: usize, notification: &Notification) -> io::Result<MadeAt> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        let fd = args[0] as i32;
        if !self.descriptors.is_private(fd) {
            if !(0..Fds::END).contains(&fd) {
                return Ok(MadeAt::Home);
            }
            let learnt = self.descriptors.learn(fd);
            learnt.uses = learnt.uses.saturating_add(1);
            if learnt.public || learnt.uses <= FEW_USES {
                return Ok(MadeAt::Home);
            }
            match self.borrow(t, notification, fd)? {
                MadeAt::Here => {}
                other => return Ok(other),
            }
        }
        let Some(growth) = grows(nr, args, &self.memory(t)) else {
            return Ok(MadeAt::Here);
        };
        if self.reserve(t, &growth)? {
            return Ok(MadeAt::Here);
        }
        self.go_home_for(
            t,
            notification,
            "has no space for private files on the remote node",
        )?;
        Ok(MadeAt::Later)
    }

    fn other_call(&mut self, t: usize, notification: &Notification) -> io::Result<MadeAt> {
        let (nr, args) = (notification.nr as u64, &notification.args);
        if OWN.contains(&nr)
            && let Some(open) = self.descriptors.private(args[0] as i32)
        {
            if nr == abi::SYS_FTRUNCATE
                && let Some(file) = self.private.files.get_mut(&open.inode)
            {
                file.changed = true;
            }
            return Ok(MadeAt::Here);
        }
        if LOOKING.contains(&nr) {
            self.tell_sizes(t)?;
            return Ok(MadeAt::Home);
        }
        let outward = match nr {
            abi::SYS_FCNTL => ![abi::F_SETFL, F_SETLK, F_SETLKW].contains(&args[1]),
            abi::SYS_IOCTL => args[1] == abi::TCGETS,
            _ => OUTWARD.contains(&nr),
        };
        let is_open = |fd: i32| self.descriptors.is_private(fd);
        let forks = || {
            let asked = fork::parse(nr, args, &self.memory(t));
            asked.is_ok_and(|asked| asked.flags & fork::CLONE_THREAD == 0)
        };
        let needed = match nr {
            abi::SYS_FORK | abi::SYS_VFORK | abi::SYS_CLONE | abi::SYS_CLONE3 => forks(),
            _ => SHARING.contains(&nr) || !outward && syscall::descriptors(nr, args).any(is_open),
        };
        match needed {
            true => self.home_needs_private(t, notification),
            false => Ok(MadeAt::Home),
        }
    }

    /// Gives everything back for a call that is made at home. Where other threads may be writing just now, the guest goes there first.
    fn home_needs_private(&mut self, t: usize, notification: &Notification) -> io::Result<MadeAt> {
        if self.private.files.is_empty() {
            return Ok(MadeAt::Home);
        }
        if self.threads.len() > 1 {
            self.go_home_for(
                t,
                notification,
                "uses private files in a way that needs its home node",
            )?;
            return Ok(MadeAt::Later);
        }
        self.give_back_private(t)?;
        Ok(MadeAt::Home)
    }

    /// Home has made a call: descriptors here follow those there. `was_private`: its first argument was one of them. True: the call has its answer.
    pub fn private_follows(
        &mut self,
        t: usize,
        call: &Call,
        result: i64,
        (change, was_private): (&Change, bool),
    ) -> io::Result<bool> {
        if !self.private.are_there {
            return Ok(false);
        }
        let followed = match change {
            Change::Closed(_) if was_private && call.notification.nr as u64 == abi::SYS_CLOSE => {
                self.forget_removed(t, false)?;
                self.let_in(t)?;
                self.let_through(t, &call.notification)?;
                return Ok(true);
            }
            // All was given back before.
            Change::Closed(_) => true,
            Change::Opened(fd) => {
                self.private.files.is_empty() || self.opened_again(t, call, *fd)?
            }
            Change::Copied { to, .. } => self.descriptors.private(*to).is_none_or(|copy| {
                let id = call.notification.id;
                self.machine.give(id, copy.here.as_fd(), *to).is_ok()
            }),
            Change::Sent => true,
        };
        if followed {
            return Ok(false);
        }
        if self.threads.len() > 1 {
            self.complete_and_go_home(t, call, result)?;
            return Ok(true);
        }
        self.give_back_private(t)?;
        Ok(false)
    }
}
