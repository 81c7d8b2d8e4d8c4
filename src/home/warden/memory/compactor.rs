//! Compacts the job's journals, one at a time, on a thread that exists while it has work.
//!
//! A mover reads a journal's pages as it needs them, so no compaction may change the file under it.
//! [`Compactor::cancel`] therefore precedes each recovery. The mover of a killed warden is known only
//! by its lock on the file.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use crate::image::store::journal::Compaction;
use crate::sys::ids::Pid;

/// Each waiting compaction holds an fd.
const MAX_QUEUE: usize = 64;

#[derive(Default)]
struct State {
    queue: VecDeque<(Pid, Compaction)>,
    /// The process of the running compaction, unless that is cancelled.
    current: Option<Pid>,
    has_thread: bool,
    /// The offsets at which the records start that could not be compacted.
    failures: HashMap<Pid, u64>,
}

#[derive(Clone, Default)]
pub(crate) struct Compactor {
    state: Arc<Mutex<State>>,
    /// Held during each change of a file. It is locked before `state`.
    changing: Arc<Mutex<()>>,
}

impl Compactor {
    /// Refuses unless the previous compaction of these records has succeeded. A host may therefore
    /// count on an accepted one, and errs at most once.
    pub fn submit(&self, pid: Pid, compaction: Compaction) -> io::Result<bool> {
        let mut state = self.lock();
        if state.queue.len() >= MAX_QUEUE
            || state.current == Some(pid)
            || state.queue.iter().any(|(owner, _)| *owner == pid)
            || state.failures.get(&pid) == Some(&compaction.start())
        {
            return Ok(false);
        }
        if !state.has_thread {
            let (thread, compactor) = (std::thread::Builder::new(), self.clone());
            thread
                .name("compactor".to_owned())
                .spawn(move || compactor.work())?;
            state.has_thread = true;
        }
        state.queue.push_back((pid, compaction));
        Ok(true)
    }

    /// Afterwards, no compaction changes the journal of `pid`. May wait for one write or hole punch.
    pub fn cancel(&self, pid: Pid) {
        let mut state = self.lock();
        state.queue.retain(|(owner, _)| *owner != pid);
        state.failures.remove(&pid);
        if state.current.take_if(|owner| *owner == pid).is_some() {
            drop(state);
            drop(self.changing.lock());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        while let Some((pid, compaction)) = self.next() {
            let result = compaction.run(|| self.permit(pid, compaction.file()));
            log::debug!(target: "mos::recovery", "process {pid}: compaction of its journal: {result:?}");
            let mut state = self.lock();
            if state.current.take().is_some() && result.is_err() {
                state.failures.insert(pid, compaction.start());
            }
        }
    }

    fn next(&self) -> Option<(Pid, Compaction)> {
        let mut state = self.lock();
        let next = state.queue.pop_front();
        state.current = next.as_ref().map(|(pid, _)| *pid);
        state.has_thread = next.is_some();
        next
    }

    fn permit(&self, pid: Pid, journal: &File) -> io::Result<MutexGuard<'_, ()>> {
        let permit = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let is_cancelled = self.lock().current != Some(pid);
        // The lock ends with the compaction. Other errors mean that the filesystem has no locks.
        let lock = || fcntl_lock(journal, FlockOperation::NonBlockingLockExclusive);
        if is_cancelled || matches!(lock(), Err(Errno::AGAIN | Errno::ACCESS)) {
            return Err(io::Error::other(
                "the process is being recovered, or has ended",
            ));
        }
        Ok(permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::nameless;

    #[test]
    fn only_its_own_cancellation_stops_a_compaction() {
        let journal = nameless::create(&std::env::temp_dir()).unwrap();
        let compactor = Compactor::default();
        compactor.lock().current = Some(Pid(2));
        let permit = compactor.permit(Pid(2), &journal).unwrap();
        compactor.cancel(Pid(3));
        drop(permit);
        assert!(compactor.permit(Pid(2), &journal).is_ok());
        compactor.cancel(Pid(2));
        assert!(compactor.permit(Pid(2), &journal).is_err());
    }
}
