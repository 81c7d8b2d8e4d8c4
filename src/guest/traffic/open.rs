//! When lanes are opened: behind a call that the guest could have made on one.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Arc;

use crate::guest::lanes::Lane;
use crate::guest::lanes::board::Board;
use crate::guest::lanes::spin::Glance;
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::guest::thread::Holds;
use crate::sys::seccomp::Notification;
use crate::sys::{abi, bypass, lane, limits};

impl Guest {
    /// The host has made a transfer, with this result. The guest may make the next ones itself.
    pub fn complete_transfer(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
    ) -> io::Result<()> {
        let (nr, fd) = (notification.nr as u64, notification.args[0] as i32);
        let by_shortcut = self.descriptors.shortcut(fd).is_some();
        let is_plain = lane::CALLS.contains(&nr) && result > 0;
        if !is_plain || !(0..bypass::WAITS).contains(&fd) {
            self.lanes.flurry_ends();
        } else if self.lanes.count(result as u64, by_shortcut) && self.is_undisturbed(t) {
            if self.bypass.lay(self.meta.program.stub, notification) {
                self.lanes.uses(fd);
            }
            // Its thread is stopped for the bypass, and so for them.
            if self.bypass.is_laid() && !self.lanes.flurry.used.is_empty() {
                return self.complete_with_lanes(t, notification, result);
            }
        }
        self.complete(t, notification, result)
    }

    /// The same of a wait for descriptors; `glance`: it is one that the guest could make itself.
    pub fn complete_wait(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
        glance: Option<Glance>,
    ) -> io::Result<()> {
        let Some(glance) = glance.filter(|one| result >= 0 && lane::WAITS.contains(&one.nr)) else {
            self.lanes.flurry.spin.changes();
            return self.complete(t, notification, result);
        };
        match self.lanes.count_glance(glance, result > 0)
            && self.is_undisturbed(t)
            && self.bypass.lay(self.meta.program.stub, notification)
        {
            true => self.complete_with_lanes(t, notification, result),
            false => self.complete(t, notification, result),
        }
    }

    fn complete_with_lanes(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
    ) -> io::Result<()> {
        let Some(board) = self.lanes.board.clone() else {
            return self.complete_with_board(t, notification, result);
        };
        alive(self.open_lanes(notification, &board))?;
        self.complete(t, notification, result)
    }

    /// Whether nothing is to happen to it but that it runs on.
    pub(super) fn is_undisturbed(&self, t: usize) -> bool {
        let thread = &self.threads[t];
        let has_signals = !thread.pending.is_empty() || !thread.deputy.signals.is_empty();
        // A text that cannot be read is a fault on a lane, and the kernel lets none be blocked or ignored.
        let may_fault =
            |signo| thread.mask & abi::bit(signo) == 0 && self.action_of(signo)[0] != abi::SIG_IGN;
        self.may_have_bypass(t)
            && may_fault(abi::SIGSEGV)
            && may_fault(abi::SIGBUS)
            && self.has_no_move()
            && !has_signals
            && thread.holds == Holds::Nothing
            && self.late.window.is_none()
            && !self.patience().is_zero()
    }

    /// Before the call returns, the guest maps a board.
    fn complete_with_board(
        &mut self,
        t: usize,
        notification: &Notification,
        result: i64,
    ) -> io::Result<()> {
        let stub = self.meta.program.stub;
        // It would take what the program may have.
        let is_limited = limits::of(self.group, limits::RLIMIT_AS).is_ok_and(|(is, _)| is < !0);
        let give = |board: Board| {
            let listener = &self.machine.listener;
            let fd = listener.add_fd(notification.id, board.as_fd(), None, true, false);
            Some((board, fd.ok()? as u64))
        };
        let given = if is_limited {
            None
        } else {
            Board::new(stub).ok().and_then(give)
        };
        self.lanes.are_impossible = true;
        let Some((board, fd)) = given else {
            return self.complete(t, notification, result);
        };
        if !self.take_out(t, notification)? {
            return Ok(());
        }
        let (at, len) = (stub + lane::BOARD, lane::BOARD_LEN);
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_SHARED | abi::MAP_FIXED_NOREPLACE;
        let mapped = self.inject(t, abi::SYS_MMAP, [at, len, prot, flags, fd, 0]);
        self.inject(t, abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
        if mapped.is_ok() {
            self.inject(t, abi::SYS_MADVISE, [at, len, abi::MADV_DONTFORK, 0, 0, 0])?;
            (self.lanes.board, self.lanes.are_impossible) = (Some(Arc::new(board)), false);
        }
        self.go_on_with(t, result)
    }

    /// Those that it has used of late, as far as they can be lanes now.
    pub(super) fn open_lanes(
        &mut self,
        notification: &Notification,
        board: &Arc<Board>,
    ) -> io::Result<()> {
        let file = self.board_as_file(notification, board);
        let spin = self.lanes.flurry.spin.left_to_program();
        let (glance, holds) = spin.map(|(one, holds)| (one.clone(), holds)).unzip();
        let mut used = self.lanes.flurry.used.clone();
        let entries = glance.iter().flat_map(|glance| &glance.entries);
        used.extend(entries.filter_map(|(_, fd)| fd.filter(|fd| *fd < bypass::WAITS)));
        used.sort_unstable();
        used.dedup();
        while let Some(fd) = used.pop().filter(|_| self.lanes.open.len() < lane::LANES) {
            let (opened, file) = match self.descriptors.shortcut(fd) {
                // What it has sent does not stay in the log.
                Some(key) => (self.open_shortcut_lane(key), None),
                None => (self.open_mail_lane(fd, board), file),
            };
            let Some((leads, terms, socket)) = opened else {
                continue;
            };
            let is_copy = |other: &mut i32| self.descriptors.are_one(fd, *other);
            let fds: Vec<i32> = used.extract_if(.., is_copy).chain([fd]).collect();
            let (at, is_of_use) = (self.lanes.open.len(), !terms.are_empty());
            self.lanes.open.push(Lane {
                fds: fds.clone(),
                leads,
                terms,
            });
            board.post(at, &terms, fd, file)?;
            if is_of_use && self.give_socket(notification, fd, &socket) {
                for fd in fds {
                    self.bypass.permit_lane(fd, board.address_of(at))?;
                }
            }
        }
        self.lanes.watch(self.patience(), holds);
        let glance = glance.filter(|_| !self.lanes.open.is_empty());
        let Some(wait) = glance.and_then(|glance| self.wait_on_lanes(&glance, board)) else {
            return Ok(());
        };
        let described = board.post_wait(&wait)?;
        self.bypass.permit_lane(bypass::WAITS, described)
    }

    /// How the code for lanes knows a wait, if the guest can read on all of its shortcuts.
    fn wait_on_lanes(&self, glance: &Glance, board: &Board) -> Option<Vec<u8>> {
        let record = |fd| {
            let at = self.lanes.at(fd).filter(|_| self.bypass.is_permitted(fd))?;
            (self.lanes.open[at].terms.receives.count > 0).then(|| board.address_of(at))
        };
        let entry = |(word, fd): &(u64, Option<i32>)| Some((*word, fd.map_or(Some(0), record)?));
        let entries: Option<Vec<_>> = glance.entries.iter().map(entry).collect();
        lane::wait(glance.nr, glance.list, &entries?)
    }

    /// Sees to it that the guest has a socket by this number; false if it cannot.
    fn give_socket(
        &mut self,
        notification: &Notification,
        fd: i32,
        socket: &Arc<TcpStream>,
    ) -> bool {
        let (given, weak) = (&mut self.lanes.flurry.given, Arc::downgrade(socket));
        given.retain(|(at, has)| *at != fd || has.ptr_eq(&weak));
        if given.iter().any(|(at, _)| *at == fd) {
            return true;
        }
        // Where a file had this number, the guest has it no longer.
        self.files.given.take_if(|given| given.fd == fd as u64);
        let has = self
            .machine
            .give(notification.id, socket.as_fd(), fd)
            .is_ok();
        given.extend(has.then_some((fd, weak)));
        has
    }

    /// The descriptor by which a guest that sends long frames has the board, if that is of use. Its number is one that the program never has.
    fn board_as_file(&mut self, notification: &Notification, board: &Board) -> Option<i32> {
        let (nr, [fd, _, len, ..]) = (notification.nr as u64, notification.args);
        let is_long = nr == abi::SYS_WRITE && len >= lane::LONG_FRAME && self.is_end(fd as i32);
        if is_long && self.lanes.file.is_none() {
            let fd = self.threads[self.any()].deputy.channel_fd;
            let give = |()| self.machine.give(notification.id, board.as_fd(), fd);
            self.lanes.file = Some(board.make_huge().and_then(give).ok().map(|()| fd));
        }
        self.lanes.file.flatten()
    }
}
