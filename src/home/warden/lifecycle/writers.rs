//! Keeps leases from making nonblocking opens fail: delays those of the job, and lets hosts do without
//! leases for the sake of the others.

use std::time::Instant;

use crate::home::interface;
use crate::home::warden::Warden;
use crate::home::warden::link::HostId;
use crate::home::warden::mm::Writer;
use crate::home::warden::tree::caller;
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{mem, stub};
use crate::wire::ctl_ext::{Guard, ToHostExt};
use crate::wire::warden::{Call, DelaysWriters};

/// Longer than the path of the query.
const MAX_NAME: usize = 64;

impl Warden {
    /// `directory` and `path` are the arguments of openat(2). `None` leaves the caller blocked.
    pub(crate) fn on_nonblocking_write(
        &mut self,
        call: &Notification,
        directory: i32,
        path: u64,
    ) -> Option<Response> {
        let Some(pid) = caller(call) else {
            return Some(Response::Continue);
        };
        let is_query =
            |path: Vec<u8>| interface::name_of(&path, pid.0) == Some(DelaysWriters::NAME);
        if stub::is_inside(call.ip)
            && mem::read_string(call.pid, path, MAX_NAME).is_ok_and(is_query)
        {
            return Some(Response::Value(0));
        }
        if self.leases.count() > 0
            && let Some(writer) = Writer::of(call, pid, directory, path)
            && self.leases.delay(writer)
        {
            self.recall_for_writers();
            return None;
        }
        Some(Response::Continue)
    }

    pub(crate) fn check_copies(&mut self, host: HostId, guard: Option<Guard>) {
        let Some(pid) = self.hosts.get(host).map(|it| it.pid()) else {
            return;
        };
        let copies = match guard {
            // A mosd that runs as root delays the writers that a lease would fail.
            Some(Guard::Watch) if self.mosd.is_root() => self.leases.check_copies(pid, None),
            _ => self.leases.check_copies(pid, guard),
        };
        self.hosts.send(host, &ToHostExt::Copies(copies));
    }

    pub(crate) fn resume_writers(&mut self, now: Instant) {
        for writer in self.leases.take_ready_writers(now) {
            self.listener.reply(&writer.call, Response::Continue);
        }
    }
}
