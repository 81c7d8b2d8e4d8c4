//! Serves the requests of `wire::warden` that only a deputy may make.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;

use crate::config::Disabled;
use crate::home::warden::cputime::HostQuery;
use crate::home::warden::fs::{followers, may_lend};
use crate::home::warden::ipc::{Streams, duplicate_peer};
use crate::home::warden::lifecycle::Reporter;
use crate::home::warden::link::{NOT_FOUND, nodes, response};
use crate::home::warden::migration::resume_wait;
use crate::home::warden::{Warden, mm};
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::sharers::is_sole_owner;
use crate::sys::{abi, locks, mem, procfs};
use crate::wire::control::ToMosd;
use crate::wire::mail::Plug;
use crate::wire::warden::Request::{self, *};
use crate::wire::warden::{Lending, Reuse, Word};

fn reply(value: impl Word) -> Response {
    Response::Value(value.pack() as i64)
}

impl Warden {
    /// Returns `None` if the reply comes later, and `Continue` for a request that any process may make.
    /// `text` is the address of what follows the name.
    pub(super) fn on_deputy_request(
        &mut self,
        call: &Notification,
        pid: Pid,
        request: Request,
        text: u64,
    ) -> Option<Response> {
        log::trace!("process {pid} asks: {request:?}");
        Some(match request {
            RemoteTime(of, other) => self.on_time_query(HostQuery::about(*call, pid, of, other))?,
            PeakMemory(of, other) => {
                let asked = HostQuery::about(*call, pid, of, other);
                reply(self.cpu_times.remote_peak(asked.query))
            }
            ExitUsage(ns, peak_kb) => {
                self.record_cpu_time(pid, ns, Reporter::Deputy(pid, call));
                self.cpu_times.record_peaks(pid, peak_kb, 0);
                reply(())
            }
            ChildUsage(child, ns, peak_kb) => {
                self.record_child(call, pid, child, ns, peak_kb);
                reply(self.placement.is_enabled())
            }
            SystemTime(account, ns) => self.accounting().system_time(pid, account, ns),
            AddressOf(node) => reply(nodes::address(node)),
            DisabledOptimizations => reply(Disabled::current().unwrap_or_default().0),
            IsWholeScript => reply(self.placement.is_whole_script(pid)),
            OfferHost(..) if !self.placement.is_enabled() => reply(Reuse::Never),
            // Only new programs reuse hosts, so those of a pool would accumulate.
            OfferHost(..) if self.placement.is_brief_worker(pid) => reply(Reuse::NotNow),
            OfferHost(node, fd, fetches) => {
                reply(self.idle_hosts.add(&self.tree, pid, node, fd, fetches))
            }
            ExecInPlace(Fd(0), _) => {
                self.execs.cancel(pid);
                reply(())
            }
            ExecInPlace(fd, fetches) => self
                .execs
                .begin_on_own_host(&self.tree, call, pid, fd, fetches),
            ExecOn(node) if node.is_unspecified() => {
                self.cancel_start(pid);
                reply(())
            }
            ExecOn(node) => self.start_program(call, pid, node)?,
            Lost => {
                self.record_loss(pid);
                NOT_FOUND
            }
            // The interrupting thread may be its tracer.
            ResumeWait(_) if self.movers.is_interrupting(pid) => Response::Error(abi::EAGAIN),
            ResumeWait(code) => resume_wait(&self.listener, call, pid, code)?,
            BeforeCreation(directory) => {
                let file = mem::read_string(call.pid, text, libc::PATH_MAX as usize);
                let file = OsString::from_vec(file.unwrap_or_default());
                (self.pools.creations).before_open(pid, directory, file.as_ref());
                NOT_FOUND
            }
            AfterCreation => {
                self.pools.creations.after_open(pid);
                NOT_FOUND
            }
            ReportTask(report) => {
                self.pools.creations.forget(pid);
                (self.pools.workers.on_report(pid, report)).map_or(NOT_FOUND, reply)
            }
            _ => self.on_file_request(call, pid, request),
        })
    }

    fn on_file_request(&mut self, call: &Notification, pid: Pid, request: Request) -> Response {
        match request {
            IsSoleOwner(fd) => reply(is_sole_owner(pid, fd)),
            IsUnlocked => reply(locks::is_unlocked(pid.0)),
            BorrowFile(fd) if self.storage.as_ref().is_some_and(|it| it.has(pid.0, fd.0)) => {
                self.refresh();
                let lent = may_lend(&self.tree, pid, fd);
                reply(if lent { Lending::Lent } else { Lending::Shared })
            }
            BorrowFile(_) => reply(Lending::NotPrivate),
            CopyShared(..) | CopyPrivate(..) | ReleaseUnmapped | ReleaseAll => {
                self.locate(pid, call);
                reply(self.on_lease_request(pid, request))
            }
            ExpireParent(true) => reply(self.expire_leases_of_parent(pid)),
            OpenUserfaultfd => mm::lend_device(call, &self.listener),
            WatchReaders(fd) => {
                self.locate(pid, call);
                match self.movers.has(pid) {
                    true => reply(0u64),
                    false => reply(self.readers.watch(&self.tree, pid, call.ip, fd)),
                }
            }
            OpenMailbox | OpenMailTo(_) | SetMailLevel(..) | ParkMail | UnparkMail => {
                response(self.on_mailbox_request(call, pid, request), abi::EMFILE)
            }
            StreamEnds(fd) => self.return_file(call, Streams::describe_ends(pid, fd)),
            OpenPeer(peer, fd) => self.return_file(call, duplicate_peer(pid, peer, fd)),
            OpenBridge(key, fd) => self.return_file(call, self.streams.claim_bridge(pid, key, fd)),
            CreateJournal => {
                let file = self.create_journal(pid);
                self.return_file(call, file)
            }
            IsFollowed(fd, is_clean, is_exclusive) => {
                if followers::needs_search(&self.tree, is_exclusive) {
                    self.refresh_active();
                }
                reply(
                    self.followers
                        .is_followed(&self.tree, (pid, fd), is_clean, is_exclusive),
                )
            }
            HasOtherWriters(fd) => reply(followers::has_other_writers(pid, fd)),
            _ => (self.on_journal_request(pid, request)).map_or(Response::Continue, reply),
        }
    }

    fn on_lease_request(&mut self, pid: Pid, request: Request) -> i64 {
        self.leases.on_host_request(pid);
        let reply = match request {
            ReleaseAll => {
                self.leases.release(pid);
                0
            }
            ReleaseUnmapped => {
                self.leases.release_unmapped(pid);
                self.leases.has(pid).into()
            }
            CopyShared(fd, watches) | CopyPrivate(fd, watches) if self.tree.contains(pid) => {
                let (is_shared, limit) = (matches!(request, CopyShared(..)), self.max_leases());
                self.check_soon(pid);
                self.leases
                    .acquire_for_guest(&self.tree, pid, fd, watches, is_shared, limit)
            }
            _ => 0,
        };
        self.leases.report_changes(&mut self.mosd);
        reply
    }

    /// Records the usage of an exited child, or of all reaped ones.
    fn record_child(&mut self, call: &Notification, pid: Pid, child: Pid, ns: u64, peak_kb: u64) {
        if child == Pid(0) && ns > 0 {
            self.accounting().add_children(pid, ns);
            self.cpu_times.record_peaks(pid, 0, peak_kb);
            self.attribute_time(pid, ns, Reporter::Deputy(pid, call));
        } else if procfs::stat(child.0).is_ok_and(|stat| stat.ppid == pid.0) {
            self.record_cpu_time(child, ns, Reporter::Deputy(pid, call));
            self.cpu_times.record_peaks(child, peak_kb, 0);
        }
    }

    fn on_mailbox_request(
        &mut self,
        call: &Notification,
        pid: Pid,
        request: Request,
    ) -> io::Result<i32> {
        self.register(pid);
        let (mailboxes, listener) = (&mut self.mailboxes, &self.listener);
        match request {
            OpenMailTo(to) => mailboxes.create(call, listener, Plug::To(to)),
            OpenMailbox => mailboxes
                .create(call, listener, Plug::Mailbox(pid.0))
                .inspect(|_| self.mosd.send(&ToMosd::Mailbox { pid: pid.0 })),
            SetMailLevel(fd, bytes, generation) => mailboxes.set_level(pid, fd, bytes, generation),
            ParkMail => mailboxes.create_parked(call, listener, pid),
            _ => {
                mailboxes.discard_parked(pid);
                Ok(0)
            }
        }
    }
}
