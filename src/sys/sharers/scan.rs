//! Reads the fds or mappings of all processes that this user may inspect.
//!
//! Another user's process costs one syscall. Where this user has many, one that has not run since
//! the previous scan costs two.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::sys::errno::is_absent;
use crate::sys::ids::Pid;
use crate::sys::{process, procfs, tracked};

/// The CPU clock of a running process can lag by one scheduler tick, which is at most 10 ms.
const CLOCK_LAG: Duration = Duration::from_millis(12);
/// Fewer processes can be read again within that time.
const MIN_CACHED: usize = 500;

#[cfg(test)]
thread_local!(pub(super) static SCANS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });

/// `None` for a process that may not be inspected.
pub(crate) type Table<T> = Option<Arc<[T]>>;
/// With the CPU time that each process had used before it was read.
type Cache<T> = BTreeMap<Pid, (u64, Arc<[T]>)>;

pub(super) struct Scanner<T> {
    read: fn(Pid) -> io::Result<Vec<T>>,
    previous: Mutex<Cache<T>>,
}

impl<T> Scanner<T> {
    pub(super) const fn new(read: fn(Pid) -> io::Result<Vec<T>>) -> Scanner<T> {
        Scanner {
            read,
            previous: Mutex::new(BTreeMap::new()),
        }
    }

    pub(super) fn scan(&self) -> io::Result<Vec<(Pid, Table<T>)>> {
        #[cfg(test)]
        SCANS.set(SCANS.get() + 1);
        // After a fork, the lock may belong to a thread that does not exist.
        let mut slot = self.previous.try_lock().ok();
        let mut previous = slot.as_deref_mut().map(std::mem::take).unwrap_or_default();
        if !previous.is_empty() {
            std::thread::sleep(CLOCK_LAG);
        }
        let (mut tables, mut current) = (Vec::new(), BTreeMap::new());
        for pid in procfs::processes()?.into_iter().map(Pid) {
            if is_of_other_user(pid) {
                tables.push((pid, None));
                continue;
            }
            let clock = tracked::cpu_ns(pid);
            let known = previous.remove(&pid).filter(|it| Some(it.0) == clock);
            match known.map_or_else(|| (self.read)(pid).map(Arc::from), |it| Ok(it.1)) {
                Ok(table) => {
                    current.extend(clock.map(|clock| (pid, (clock, Arc::clone(&table)))));
                    tables.push((pid, Some(table)));
                }
                Err(error) if is_absent(&error) => {}
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    tables.push((pid, None))
                }
                Err(_) if tracked::ends(pid.0) => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(mut slot) = slot.filter(|_| current.len() >= MIN_CACHED) {
            *slot = current;
        }
        Ok(tables)
    }
}

/// Whether this process may not signal it, which takes only one syscall to find out.
pub(crate) fn is_of_other_user(Pid(pid): Pid) -> bool {
    process::kill(pid, 0).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
}
