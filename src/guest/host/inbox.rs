//! The queue of events for one guest.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::guest::host::{Origin, Syscall, ignore_esrch, lock, traced};
use crate::sys::ids::Pid;
use crate::sys::poll::{self, Source};
use crate::sys::seccomp::Notification;

pub struct Inbox {
    queue: Mutex<Queue>,
    arrived: Condvar,
    eventfd: File,
    source: Source,
    /// A thread of the guest may make syscalls.
    running: AtomicBool,
    registered: AtomicBool,
    /// A wakeup was consumed, and the event loop has not yet checked its cause.
    needs_check: AtomicBool,
}

#[derive(Default)]
struct Queue {
    syscalls: Vec<Syscall>,
    awaited: bool,
    stopped: bool,
    /// The home pids of vfork children that have released the guest's memory.
    vfork_done: Vec<Pid>,
    has_vfork_failed: bool,
    has_vfork_exited: bool,
}

impl Inbox {
    pub fn new() -> io::Result<Inbox> {
        let eventfd = poll::counter()?;
        Ok(Inbox {
            queue: Mutex::default(),
            arrived: Condvar::new(),
            source: Source::new(&eventfd),
            running: AtomicBool::new(false),
            registered: AtomicBool::new(false),
            needs_check: AtomicBool::new(false),
            eventfd,
        })
    }

    pub fn source(&self) -> Source {
        self.source
    }

    pub fn wake(&self) {
        // A full counter wakes the reader too.
        let _ = (&self.eventfd).write(&1u64.to_ne_bytes());
    }

    pub fn wake_for_stop(&self) {
        lock(&self.queue).stopped = true;
        self.wake();
    }

    /// Returns the previous value.
    pub fn set_running(&self, running: bool) -> bool {
        self.running.swap(running, Ordering::SeqCst)
    }

    pub fn is_running(&self) -> bool {
        self.running.load(Ordering::SeqCst)
    }

    /// Returns the previous value.
    pub fn set_registered(&self, registered: bool) -> bool {
        self.registered.swap(registered, Ordering::SeqCst)
    }

    /// Consumes a wakeup. Returns whether a thread may have stopped.
    pub fn acknowledge(&self) -> bool {
        self.clear_wakeup();
        self.take_stop()
    }

    /// Consumes a wakeup and leaves its cause to the event loop.
    pub fn clear_wakeup(&self) {
        let _ = (&self.eventfd).read(&mut [0; 8]);
        self.needs_check.store(true, Ordering::SeqCst);
    }

    pub fn needs_check(&self) -> bool {
        self.needs_check.load(Ordering::SeqCst)
    }

    /// Whether a consumed wakeup was for a thread that stopped or exited.
    pub fn take_stop(&self) -> bool {
        self.needs_check.swap(false, Ordering::SeqCst)
            && std::mem::take(&mut lock(&self.queue).stopped)
    }

    pub(super) fn put(&self, call: Syscall) {
        let mut queue = lock(&self.queue);
        queue.syscalls.push(call);
        if queue.awaited {
            self.arrived.notify_all();
        }
    }

    /// Queues the syscall of a thread whose seccomp stop has been reported.
    pub fn on_seccomp_stop(&self, tid: Pid) -> io::Result<()> {
        ignore_esrch(traced::receive(tid).map(|call| self.put(Syscall::new(call, Origin::Stop))))
    }

    /// Queues postponed syscalls to be dispatched again.
    pub fn requeue(&self, calls: impl IntoIterator<Item = Syscall>) {
        lock(&self.queue).syscalls.extend(calls);
    }

    pub fn take(&self) -> Option<Syscall> {
        lock(&self.queue).syscalls.pop()
    }

    pub(super) fn wait_for(&self, tid: i32, limit: Duration) -> Option<Notification> {
        let matches = |call: &Syscall| call.notification.pid == tid;
        let is_absent = |queue: &mut Queue| !queue.syscalls.iter().any(matches);
        let mut queue = lock(&self.queue);
        queue.awaited = true;
        let waited = self.arrived.wait_timeout_while(queue, limit, is_absent);
        let (mut queue, _) = waited.unwrap_or_else(std::sync::PoisonError::into_inner);
        queue.awaited = false;
        let at = queue.syscalls.iter().position(matches)?;
        Some(queue.syscalls.remove(at).notification)
    }

    pub fn vfork_done(&self, child: Pid) {
        lock(&self.queue).vfork_done.push(child);
        self.wake();
    }

    /// Call before [`Inbox::vfork_done`].
    pub(crate) fn vfork_failed(&self) {
        lock(&self.queue).has_vfork_failed = true;
    }

    pub(crate) fn has_vfork_failed(&self) -> bool {
        lock(&self.queue).has_vfork_failed
    }

    /// A child of `vfork` has exited instead of calling exec, so its writes to the common memory may matter.
    pub(crate) fn set_vfork_exited(&self, has_exited: bool) {
        lock(&self.queue).has_vfork_exited = has_exited;
    }

    pub(crate) fn has_vfork_exited(&self) -> bool {
        lock(&self.queue).has_vfork_exited
    }

    pub fn take_vfork_done(&self) -> Vec<Pid> {
        std::mem::take(&mut lock(&self.queue).vfork_done)
    }
}
