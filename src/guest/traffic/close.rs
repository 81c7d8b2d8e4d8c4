//! When lanes are closed, and how the host goes on from what the guest has done on them.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use crate::guest::informed::Informed;
use crate::guest::lanes::Leads;
use crate::guest::lanes::board::Board;
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::migrate::tracee;
use crate::sys::lane::{self, Snapshot, Spot};
use crate::sys::seccomp::Notification;
use crate::sys::{abi, bypass};
use crate::wire::channel::{INLINE_IN, Request};

impl Guest {
    /// Its thread waits in a call that is notified. True: that has to do with a lane, and has its answer.
    pub fn close_lanes_in(&mut self, t: usize, notification: &Notification) -> io::Result<bool> {
        let (nr, fd) = (notification.nr as u64, notification.args[0] as i32);
        let spot = lane::spot(self.meta.program.stub, notification.ip);
        let renews = nr == lane::RENEW && spot != Spot::Outside;
        if nr == abi::SYS_EPOLL_CTL {
            self.lanes.flurry.spin.changes();
        } else if !renews && !lane::CALLS.contains(&nr) && !lane::WAITS.contains(&nr) {
            self.lanes.flurry_ends();
        }
        self.lanes.may_have_faulted = false;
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
                Leads::Shortcut(key) => self.close_shortcut_lane(key, &closed, board),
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

    /// Whether a guest that spins may go on answering its wait by itself. To close its lanes for the question would take ten times as long.
    fn home_is_quiet(&mut self) -> io::Result<bool> {
        let (Some(glance), Some(t)) = (self.lanes.spun_on(), self.on_bypass()) else {
            return Ok(true);
        };
        let (asked, polled, deputy) = (
            Instant::now(),
            glance.at_home(),
            &mut self.threads[t].deputy,
        );
        let request = Request {
            nr: abi::SYS_POLL,
            args: [deputy.base + INLINE_IN, polled.len() as u64, 0, 0, 0, 0],
            in_len: size_of_val(&polled[..]) as u64,
            ..Request::default()
        };
        let bytes: Vec<u8> = polled.iter().flat_map(|one| one.to_le_bytes()).collect();
        let is_quiet = polled.is_empty() || deputy.rpc_briefly(&request, &bytes)? == Some(0);
        Ok(is_quiet && self.lanes.are_confirmed(asked))
    }

    /// Looks at the lanes when that is due. False: some are open, and nothing else is to be done meanwhile, as it might take long.
    pub fn watch_lanes(&mut self) -> io::Result<bool> {
        if !self.lanes.open.is_empty() && self.desk().shortcuts.has_ended() {
            self.end_lanes()?;
        }
        let is_due = self.lanes.patience().is_some_and(|left| left.is_zero());
        if is_due && let Some(board) = self.board_in_use() {
            match self.lanes.look(&board.snapshot(self.lanes.open.len())?)
                && self.home_is_quiet()?
            {
                true => self.attend_to_mail(),
                false => self.end_lanes()?,
            }
        }
        Ok(self.lanes.open.is_empty())
    }
}
