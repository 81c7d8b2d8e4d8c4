//! `exit`, and the cleanup after a guest has ended or migrated.

use std::io;

use crate::config;
use crate::guest::host::{Syscall, ignore_esrch};
use crate::guest::task::{Action, Ending, Phase, Progress, ThreadIndex};
use crate::guest::{Guest, forward};
use crate::migrate::tracee;
use crate::sys::ids::Pid;
use crate::sys::scheduling::Scheduling;
use crate::sys::{abi, watchdog};
use crate::wire::control::Outcome;
use crate::wire::refusal::Refusal;

/// In nanoseconds. The scheduler prefers tasks with shorter slices.
const LONGEST_SLICE: u64 = 100_000_000;

impl Guest {
    pub(in crate::guest) fn exit(
        &mut self,
        index: ThreadIndex,
        call: &Syscall,
    ) -> io::Result<Action> {
        let current = &mut self.task.current(index);
        if call.nr == abi::SYS_EXIT && !current.is_single_threaded() {
            ignore_esrch(current.patches().remove())?;
            current.thread_mut().enter(Phase::Exiting(*call));
            current.deputy().end_thread(call.args[0])?;
            return Ok(Action::Pending);
        }
        current.end_vfork_without_exec();
        let had_leases = self.mm.release_on_exit(current)?;
        if !self.cpu.leave_with_parent(current) {
            self.cpu.report_children(current)?;
            self.cpu.report_final(current)?;
            if self.idle_host.offer(current, &self.mm)? {
                current.end(Ending::Vacant);
            } else if !had_leases {
                return Ok(forward::to_home(current, call, Progress::default()));
            }
        }
        // Its CPU time, host or leases have been given away, so no signal may prevent the exit.
        current.deputy().signals.clear();
        Ok(forward::to_home_uninterruptibly(current, call))
    }

    /// Releases everything, and returns the guest that reuses the host, if any. `ending` is `None`
    /// after an error.
    pub(in crate::guest) fn finish(mut self, ending: Option<&Ending>) -> Option<Guest> {
        let task = &mut self.task;
        if matches!(ending, None | Some(Ending::GuestDied)) {
            task.fail_provisional_fork();
        }
        if let Err(error) = self.fastpath.shut_down(task, &self.ipc) {
            log::warn!("direct socket I/O of process {}: {error}", task.home_pid());
        }
        let destination = task.migration().destination();
        if destination.is_none() {
            self.cpu.report_end(task);
        }
        task.control().finish_requests(|target| match destination {
            Some(node) if node == task.node_of(target) => Outcome::Done,
            Some(node) => Outcome::Stayed(Refusal::passing(format!("it migrated to {node} first"))),
            None => Outcome::Gone,
        });
        self.fs.on_program_end();
        let next = match ending {
            Some(Ending::Vacant) => self.reuse_host().unwrap_or_else(|why| {
                log::info!("the next program runs at home: {why}");
                let _ = self.task.first().deputy().hang_up();
                None
            }),
            _ => None,
        };
        let task = &mut self.task;
        if let Some(rest) = task.migration_mut().take_post_copy() {
            task.control().close();
            // No other node has these pages.
            let timeout = config::outage::timeout();
            let _kept = rest
                .conn
                .set_read_timeout(Some(timeout))
                .and_then(|()| rest.conn.set_write_timeout(None))
                .and_then(|()| watchdog::keep(&rest.conn, timeout));
            rest.send(task.live_tid().0);
        }
        match next {
            // The next guest is not served until this one is reaped.
            Some(_) => drop(tracee::kill(task.pid().0)),
            None => kill_in_background(task.pid()),
        }
        if task.host().has_other_guests() {
            self.spawner.reap_all(task);
        }
        task.host().remove_guest(task.inbox());
        self.ipc.shut_down(destination);
        next
    }
}

/// Kills a process without letting the release of its memory delay others, such as its parent.
fn kill_in_background(pid: Pid) {
    // It may be dead already, and older kernels have no slices.
    let _ = Scheduling::of(pid.0).and_then(|now| {
        Scheduling {
            slice: LONGEST_SLICE,
            ..now
        }
        .give(pid.0)
    });
    let _ = tracee::kill(pid.0);
}
