//! Resumes the threads that a mover has paused, however its work ends.

use std::borrow::Cow;
use std::io;
use std::ops::{Deref, DerefMut};

use crate::home::mover::capture::seize::{self, Held, HeldThread};
use crate::home::mover::interrupted::{lasting, rollback, transfers_back};
use crate::image::Area;
use crate::image::format::calls::Calls;
use crate::migrate::deputy::Deputy;
use crate::sys::stub::Snapshot;
use crate::sys::{abi, mem, procfs, unix};
use crate::wire::channel::FRAME;

/// The threads of a process, waiting in their stubs. They resume when this is dropped, and a wait for
/// which a signal has arrived meanwhile then fails with `EINTR`.
pub(in crate::home) struct Paused {
    pid: i32,
    threads: Vec<HeldThread>,
    /// Its mappings at the time of the pause.
    pub areas: Vec<Area>,
    must_end_waits: bool,
}

impl Paused {
    pub fn new(pid: i32, Held { threads, areas }: Held) -> Paused {
        Paused {
            pid,
            threads,
            areas,
            must_end_waits: true,
        }
    }

    /// Call once the process has migrated or is frozen. Whoever resumes it will deliver the signals.
    pub fn disown(&mut self) {
        self.must_end_waits = false;
    }

    /// Leaves this without threads, which it does not resume.
    pub fn take_deputies(&mut self) -> Vec<Deputy> {
        self.disown();
        self.threads.drain(..).map(|it| it.deputy).collect()
    }

    /// Sends `SIGSTOP`, after which the stubs no longer answer.
    pub fn stop(&mut self) -> io::Result<()> {
        // More signals may arrive before it continues.
        self.disown();
        unix::kill(self.pid, abi::SIGSTOP)
    }

    /// Spares the warden from tracing each waiting thread, except where only that gives the right result.
    fn end_signalled_waits(&mut self) -> io::Result<()> {
        let pid = self.pid;
        if procfs::thread_stat(self[0].thread.tid)?.state == b'T' {
            // Its stubs do not answer, and more signals may arrive before it continues.
            return Ok(());
        }
        let mut threads = Vec::new();
        for HeldThread { thread, .. } in self.iter() {
            let mut thread = Cow::Borrowed(thread);
            match rollback::defers_pending_signal(pid, &thread)? {
                // It needs no new frame, but still takes the process's signals before later threads.
                true => thread.to_mut().interrupted = None,
                false => rollback::cancel(pid, thread.stub)?,
            }
            threads.push(thread);
        }
        let threads = threads.iter().map(|it| (&**it, it.tid));
        let actions = Snapshot::read(pid, self[0].thread.stub)?.saved_actions();
        let woken = lasting::woken(pid, threads, &actions)?.into_iter();
        let frames = Vec::from_iter(woken.map(|(thread, _, regs)| {
            let at = thread.stub + FRAME;
            (thread.stub, seize::frame(thread, &regs, at))
        }));
        for (stub, frame) in frames {
            // This fails if the stubs have resumed the program or have another owner.
            self[0].deputy.raw_call(abi::SYS_GETPID, [0; 6])?;
            mem::write_all(pid, stub + FRAME, &frame)?;
            transfers_back::close(pid, stub)?;
        }
        Ok(())
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        if self.must_end_waits
            && let Err(error) = self.end_signalled_waits()
        {
            log::debug!("cannot update the resume frames of {}: {error}", self.pid);
        }
    }
}

impl Deref for Paused {
    type Target = [HeldThread];

    fn deref(&self) -> &[HeldThread] {
        &self.threads
    }
}

impl DerefMut for Paused {
    fn deref_mut(&mut self) -> &mut [HeldThread] {
        &mut self.threads
    }
}
