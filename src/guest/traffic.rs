//! When a guest's lanes are opened and closed ([`crate::guest::lanes`]).

use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::guest::informed::Informed;
use crate::guest::lanes::board::Board;
use crate::guest::lanes::spin::Glance;
use crate::guest::lanes::{Lane, Leads};
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::guest::thread::Holds;
use crate::migrate::tracee;
use crate::sys::lane::{self, Snapshot, Spot};
use crate::sys::seccomp::Notification;
use crate::sys::{abi, bypass, limits};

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
            self.lanes.streak_ends();
        } else if self.lanes.count(result as u64, by_shortcut) && self.is_undisturbed(t) {
            if self.bypass.lay(self.meta.program.stub, notification) {
                self.lanes.uses(fd);
            }
            if !self.lanes.streak.used.is_empty() {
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
        let call = (notification.nr as u64, notification.args[0] as i32);
        let Some(glance) = glance.filter(|_| result >= 0 && lane::WAITS.contains(&call.0)) else {
            self.lanes.streak_ends();
            return self.complete(t, notification, result);
        };
        match self.lanes.count_glance(glance, call, result > 0)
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
    fn is_undisturbed(&self, t: usize) -> bool {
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
        let given = Board::new(stub)
            .ok()
            .filter(|_| !is_limited)
            .and_then(|board| {
                let listener = &self.machine.listener;
                let fd = listener.add_fd(notification.id, board.as_fd(), None, true, false);
                Some((board, fd.ok()? as u64))
            });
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
    fn open_lanes(&mut self, notification: &Notification, board: &Arc<Board>) -> io::Result<()> {
        let file = self.board_as_file(notification, board);
        let spin = self.lanes.streak.spin.left_to_program();
        let (wait, holds) = spin.map(|(wait, holds)| (wait.clone(), holds)).unzip();
        let entries = wait.iter().flat_map(|(glance, ..)| &glance.entries);
        let mut used = self.lanes.streak.used.clone();
        used.extend(
            entries
                .filter_map(|(_, fd)| *fd)
                .filter(|fd| *fd < bypass::WAITS),
        );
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
        self.lanes
            .watch(self.patience().min(holds.unwrap_or(Duration::MAX)));
        match wait.and_then(|wait| self.wait_on_lanes(&wait, board)) {
            Some(wait) => self
                .bypass
                .permit_lane(bypass::WAITS, board.post_wait(&wait)?),
            None => Ok(()),
        }
    }

    /// How the code for lanes knows a wait, if the guest can read on all of its shortcuts.
    fn wait_on_lanes(
        &self,
        (glance, nr, list): &(Glance, u64, i32),
        board: &Board,
    ) -> Option<Vec<u8>> {
        let record = |fd| {
            let at = self.lanes.at(fd).filter(|_| self.bypass.is_permitted(fd))?;
            (self.lanes.open[at].terms.receives.count > 0).then(|| board.address_of(at))
        };
        let entry = |(word, fd): &(u64, Option<i32>)| Some((*word, fd.map_or(Some(0), record)?));
        let entries: Option<Vec<_>> = glance.entries.iter().map(entry).collect();
        lane::wait(
            *nr,
            *list,
            &entries.filter(|_| !self.lanes.open.is_empty())?,
        )
    }

    /// Sees to it that the guest has a socket by this number; false if it cannot.
    fn give_socket(
        &mut self,
        notification: &Notification,
        fd: i32,
        socket: &Arc<TcpStream>,
    ) -> bool {
        let (given, weak) = (&mut self.lanes.streak.given, Arc::downgrade(socket));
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

    /// Its thread waits in a call that is notified. True: that has to do with a lane, and has its answer.
    pub fn close_lanes_in(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, fd) = (notification.nr as u64, notification.args[0] as i32);
        let spot = lane::spot(self.meta.program.stub, notification.ip);
        let renews = nr == lane::RENEW && spot != Spot::Outside;
        if !renews && !lane::CALLS.contains(&nr) && !lane::WAITS.contains(&nr) {
            self.lanes.streak_ends();
        }
        let Some(board) = self.board_in_use() else {
            return Ok(false);
        };
        let snapshot = board.snapshot(self.lanes.open.len())?;
        // If it has done nothing by its terms, new ones would not be enough either.
        let is_used = |at| snapshot.moved(at) > 0;
        let gets_more = renews && self.lanes.at(fd).is_some_and(is_used);
        if gets_more {
            self.lanes.are_used_up(&snapshot);
        }
        let written = self.close_lanes(&board, &snapshot)?;
        if gets_more && self.is_undisturbed(t) {
            alive(self.open_lanes(notification, &board))?;
        }
        let at = self.lanes.at(fd).filter(|_| self.bypass.is_permitted(fd));
        let record = || at.map_or(0, |at| board.address_of(at));
        match written.or(renews.then(record)) {
            Some(result) => self.complete(t, notification, result as i64).map(|()| true),
            None => Ok(false),
        }
    }

    /// A thread has stopped: it is put where it would be without lanes and bypass. `by_event`: for no signal, but as it was told to.
    pub fn has_stopped(&mut self, t: usize, by_event: bool) -> io::Result<()> {
        let goes_on =
            self.lanes.are_ending() && by_event && self.has_no_move() && !self.is_halted();
        if self.on_bypass() != Some(t) {
            return Ok(());
        }
        let tid = self.threads[t].tid;
        let mut regs = tracee::regs(tid)?;
        self.bypass.put_aside(&mut regs);
        if let Some(board) = self.lanes.board.clone() {
            let mut snapshot = board.snapshot(self.lanes.open.len())?;
            let spot = lane::spot(self.meta.program.stub, regs.rip);
            let at = self.meta.program.stub + lane::BOARD;
            self.threads[t].told_to_restart |= snapshot.put_aside(&mut regs, spot, at);
            self.lanes.may_have_faulted |= spot != Spot::Outside;
            if let Some(written) = self.close_lanes(&board, &snapshot)? {
                snapshot.end_call(&mut regs, written);
            }
        }
        tracee::set_regs(tid, &regs)?;
        match goes_on {
            true => Ok(()),
            false => self.bypass.lift(),
        }
    }

    /// It is about to be killed, or has been: what it has sent is sent all the same.
    pub fn close_lanes_for_good(&mut self) -> io::Result<()> {
        let Some(board) = self.board_in_use() else {
            return Ok(());
        };
        let t = self.on_bypass().unwrap_or(self.any());
        let tid = self.threads[t].tid;
        let mut lives = tracee::interrupt(tid).is_ok();
        // It does not stop in a call that has been notified.
        while lives && self.machine.next_of(&self.inbox, tid)?.is_none() {
            match tracee::wait_nohang(tid)? {
                Some(status) if status.is_end() => lives = false,
                Some(_) if self.has_stopped(t, false).is_ok() => return Ok(()),
                Some(_) => lives = false,
                None => {}
            }
        }
        if !lives {
            self.lanes.are_abandoned();
        }
        let snapshot = board.snapshot(self.lanes.open.len())?;
        self.close_lanes(&board, &snapshot).map(drop)
    }

    /// The board, if any lane is open.
    fn board_in_use(&self) -> Option<Arc<Board>> {
        let board = self.lanes.board.as_ref();
        board.filter(|_| !self.lanes.open.is_empty()).cloned()
    }

    /// The result of a `write` that had begun.
    fn close_lanes(&mut self, board: &Board, snapshot: &Snapshot) -> io::Result<Option<u64>> {
        let mut written = None;
        for (lane, closed) in self.lanes.close(board, snapshot, self.guest()) {
            let (pid, sent, read) = (self.home_pid(), closed.tally.sent.text(), closed.tally.text);
            log::trace!("a lane of process {pid} has sent {sent} bytes and received {read}");
            written = written.or(closed.tally.written);
            match lane.leads {
                Leads::Shortcut(key) => self.close_shortcut_lane(key, &closed, board)?,
                leads => self.close_mail_lane(leads, &closed),
            }
            for fd in lane.fds {
                alive(self.bypass.withdraw_from(fd))?;
            }
            self.informed = Informed::at(Instant::now());
        }
        alive(self.bypass.withdraw_from(bypass::WAITS)).map(|()| written)
    }

    /// Has the lanes closed as soon as can be.
    pub fn end_lanes(&mut self) -> io::Result<()> {
        match self.on_bypass() {
            Some(t) if self.lanes.end() => self.interrupt(t),
            _ => Ok(()),
        }
    }

    /// Looks at the lanes when that is due. False: some are open, and nothing else is to be done meanwhile, as it might take long.
    pub fn watch_lanes(&mut self) -> io::Result<bool> {
        if !self.lanes.open.is_empty() && self.desk().shortcuts.has_ended() {
            self.end_lanes()?;
        }
        let is_due = self.lanes.patience().is_some_and(|left| left.is_zero());
        if is_due && let Some(board) = self.board_in_use() {
            match self.lanes.look(&board.snapshot(self.lanes.open.len())?) {
                true => self.attend_to_mail(),
                false => self.end_lanes()?,
            }
        }
        Ok(self.lanes.open.is_empty())
    }
}
