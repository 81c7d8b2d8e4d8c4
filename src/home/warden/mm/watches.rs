//! Finds the writers of a mapped file without blocking them, in place of a lease.
//!
//! The kernel queues the event for an open before the writer can store anything. An answer given after
//! reading the queue therefore covers every write that anybody could have learned of.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::sys::{lease, openers};

#[derive(Default)]
struct Watched {
    users: usize,
    /// Counts the signs of a writer.
    changes: u64,
    /// An open has been reported, which may have been for writing.
    was_opened: bool,
}

struct Instance {
    fd: OwnedFd,
    files: HashMap<i32, Watched>,
}

impl Instance {
    fn read_events(&mut self) {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.fd, &mut buffer);
        while let Ok(event) = reader.next() {
            match self.files.get_mut(&event.wd()) {
                Some(file) if event.events() == ReadFlags::OPEN => file.was_opened = true,
                Some(file) => file.changes += 1,
                None if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    self.files.values_mut().for_each(|it| it.changes += 1);
                }
                None => {}
            }
        }
    }
}

/// The inotify instance exists only while it is used, because a user may have only a few.
#[derive(Default)]
pub(super) struct Watches(Weak<RefCell<Instance>>);

impl Watches {
    /// Call while `file` is leased, or else before its status is checked.
    pub(super) fn add(&mut self, file: &File) -> io::Result<Watch> {
        let shared = match self.0.upgrade() {
            Some(shared) => shared,
            None => Rc::new(RefCell::new(Instance {
                fd: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?,
                files: HashMap::new(),
            })),
        };
        self.0 = Rc::downgrade(&shared);
        let mut instance = shared.borrow_mut();
        // Without `MASK_ADD`, the kernel would clear the mask of an existing watch for a moment.
        let flags =
            WatchFlags::OPEN | WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::MASK_ADD;
        let id = inotify::add_watch(&instance.fd, openers::own_path(file), flags)?;
        instance.read_events();
        let watched = instance.files.entry(id).or_default();
        watched.users += 1;
        let changes = watched.changes;
        drop(instance);
        Ok(Watch {
            instance: shared,
            id,
            changes,
        })
    }
}

pub(super) struct Watch {
    instance: Rc<RefCell<Instance>>,
    id: i32,
    changes: u64,
}

impl Watch {
    /// Whether the file has had a writer since the watch began. `file` must have no lease.
    pub(super) fn has_had_writer(&self, file: &File) -> bool {
        let mut instance = self.instance.borrow_mut();
        instance.read_events();
        if let Some(watched) = instance.files.get_mut(&self.id)
            && std::mem::take(&mut watched.was_opened)
        {
            let is_unwritten = lease::take(file)
                .and_then(|()| lease::give_back(file))
                .is_ok();
            watched.changes += u64::from(!is_unwritten);
        }
        drop(instance);
        self.has_had_closed_writer()
    }

    /// The same, for a file that is known to have no writer now.
    pub(super) fn has_had_closed_writer(&self) -> bool {
        let mut instance = self.instance.borrow_mut();
        instance.read_events();
        (instance.files.get(&self.id)).is_none_or(|it| it.changes != self.changes)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut instance = self.instance.borrow_mut();
        let watched = instance.files.entry(self.id).or_default();
        watched.users = watched.users.saturating_sub(1);
        if watched.users == 0 {
            instance.files.remove(&self.id);
            // It ends by itself if the file is deleted.
            let _ = inotify::remove_watch(&instance.fd, self.id);
        }
    }
}
