//! What has come for one guest and is not served yet, if several share a listener.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::guest::mutex::lock;
use crate::sys::poll::{self, Source};
use crate::sys::seccomp::Notification;

pub struct Inbox {
    kept: Mutex<Unserved>,
    came: Condvar,
    /// Wakes who waits for the source.
    bell: File,
    source: Source,
    /// A thread of the guest may make calls.
    running: AtomicBool,
    /// It counts among the guests of its host.
    here: AtomicBool,
    /// The bell has rung, and the guest's loop has not looked why.
    hushed: AtomicBool,
}

#[derive(Default)]
struct Unserved {
    notifications: Vec<Notification>,
    /// Somebody waits for one.
    awaited: bool,
    /// A thread of the guest may have stopped, or ended.
    stopped: bool,
    /// Children that have given back memory that they were lent.
    given_back: Vec<i32>,
}

impl Inbox {
    pub fn new() -> io::Result<Inbox> {
        let bell = poll::counter()?;
        Ok(Inbox {
            kept: Mutex::default(),
            came: Condvar::new(),
            source: Source::new(&bell),
            running: AtomicBool::new(false),
            here: AtomicBool::new(false),
            hushed: AtomicBool::new(false),
            bell,
        })
    }

    /// What is to be watched.
    pub fn source(&self) -> Source {
        self.source
    }

    /// Wakes whoever serves the guest.
    pub fn ring(&self) {
        // One that is full wakes as well.
        let _ = (&self.bell).write(&1u64.to_ne_bytes());
    }

    /// As [`Inbox::ring`], for what a thread of the guest tells by its state.
    pub fn ring_for_stop(&self) {
        lock(&self.kept).stopped = true;
        self.ring();
    }

    /// Says whether a thread of the guest may make calls; gives what was said before.
    pub fn set_running(&self, running: bool) -> bool {
        self.running.swap(running, Ordering::SeqCst)
    }

    pub fn runs(&self) -> bool {
        self.running.load(Ordering::SeqCst)
    }

    /// Says whether it counts among the guests of its host; gives what was said before.
    pub fn set_here(&self, here: bool) -> bool {
        self.here.swap(here, Ordering::SeqCst)
    }

    /// It has been heard. Whether a thread may have stopped.
    pub fn hush(&self) -> bool {
        self.hush_for_now();
        self.was_hushed()
    }

    /// It has been heard by somebody who waits for one thing: the guest's loop is to see to the rest.
    pub fn hush_for_now(&self) {
        // Another word may have woken who asks.
        let _ = (&self.bell).read(&mut [0; 8]);
        self.hushed.store(true, Ordering::SeqCst);
    }

    pub fn is_hushed(&self) -> bool {
        self.hushed.load(Ordering::SeqCst)
    }

    /// The loop sees to that now. Whether a thread may have stopped.
    pub fn was_hushed(&self) -> bool {
        self.hushed.swap(false, Ordering::SeqCst) && std::mem::take(&mut lock(&self.kept).stopped)
    }

    /// A notification to be served later.
    pub fn put(&self, notification: Notification) {
        let mut kept = lock(&self.kept);
        kept.notifications.push(notification);
        if kept.awaited {
            self.came.notify_all();
        }
    }

    /// Those that had to wait, to be served now.
    pub fn put_back(&self, waiting: &mut Vec<Notification>) {
        lock(&self.kept).notifications.append(waiting);
    }

    pub fn take(&self) -> Option<Notification> {
        lock(&self.kept).notifications.pop()
    }

    /// The notification of a thread, if it comes in time.
    pub fn wait_for(&self, tid: i32, limit: Duration) -> Option<Notification> {
        let is_its = |notification: &Notification| notification.pid == tid;
        let there = |kept: &mut Unserved| !kept.notifications.iter().any(is_its);
        let mut kept = lock(&self.kept);
        kept.awaited = true;
        let waited = self.came.wait_timeout_while(kept, limit, there);
        let (mut kept, _) = waited.unwrap_or_else(std::sync::PoisonError::into_inner);
        kept.awaited = false;
        let at = kept.notifications.iter().position(is_its)?;
        Some(kept.notifications.remove(at))
    }

    pub fn give_back(&self, child: i32) {
        lock(&self.kept).given_back.push(child);
        self.ring();
    }

    pub fn take_given_back(&self) -> Vec<i32> {
        std::mem::take(&mut lock(&self.kept).given_back)
    }
}
