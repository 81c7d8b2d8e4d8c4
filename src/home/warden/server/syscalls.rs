//! Dispatches seccomp notifications. A handler returns `None` if it replies itself, now or later.

use std::ffi::OsString;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;

use crate::config::Disabled;
use crate::home::filter;
use crate::home::interface::{self, Ask, Wanted};
use crate::home::program::Announcement;
use crate::home::summary::{self, SYS_PTRACE};
use crate::home::warden::cputime::HostQuery;
use crate::home::warden::fs::{PendingWrite, is_private_path, may_lend};
use crate::home::warden::lifecycle::Reporter;
use crate::home::warden::link::{nodes, response};
use crate::home::warden::migration::{admission, yama};
use crate::home::warden::tree::{Process, caller};
use crate::home::warden::{Warden, mm, pools};
use crate::image::store::journal;
use crate::mail::names;
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::sharers::is_sole_owner;
use crate::sys::{abi, locks, mem, optional, procfs, stub, tracked, unix};
use crate::syscall::{GROWING, strict, table};
use crate::wire::control::{After, Target, ToMosd};
use crate::wire::ctl_ext::{EXPIRE_PARENT, PEAK_ARGUMENT, PEAK_MEMORY};
use crate::wire::mail::Plug;
use crate::wire::system_time::Account;
use crate::wire::{ctl, tasks};

/// Longer paths do not belong to the program interface.
pub(super) const MAX_NAME: usize = 64;

/// What a stub opens before it kills a process that cannot continue (`sys/stub/life.s`).
const LOST: &str = "lost";
/// Fails with `EOWNERDEAD` if the mode is the pid of a lost process (`applets/workers/losses.py`).
const WAS_LOST: &str = "moslost";

/// An open(2) of a name of the program interface.
#[derive(Clone, Copy)]
struct Open<'a> {
    pid: Pid,
    name: &'a str,
    /// The access mode, and the third argument.
    mode: u32,
    value: u64,
}

/// Requests of hosts that are slow or have side effects. Those that start a program are absent:
/// they need to trace the caller, and recognize a repetition themselves.
const HELD_HOST_REQUESTS: [&str; 19] = [
    journal::FOLLOWED,
    ctl::AWAY_TIME,
    ctl::USED,
    ctl::LEGACY,
    ctl::ADDRESS_OF,
    ctl::HAS_ALONE,
    ctl::UNLOCKED,
    ctl::COPY_SHARED,
    ctl::COPY_PRIVATE,
    ctl::RELEASE_UNMAPPED,
    ctl::LENDS,
    ctl::MAIL_PLUG,
    ctl::MAIL_FILL,
    ctl::MAIL_PARK,
    ctl::ENDS,
    ctl::OTHER_END,
    ctl::BRIDGE,
    ctl::ONLOOKERS,
    ctl::VACANT,
];

impl Open<'_> {
    /// Whether [`Warden::apply_setting`] knows the name.
    fn is_setting(&self) -> bool {
        interface::serve(
            &mut Default::default(),
            self.name,
            self.mode,
            self.value as i64,
            0,
        )
        .is_some()
    }
}

fn returns(value: impl Into<i64>) -> Response {
    Response::Value(value.into())
}

/// Fails a syscall that its caller can do without.
fn deny(call: &Notification) -> Response {
    if call.nr as u64 == abi::SYS_MMAP
        && let Ok(path) = procfs::descriptor(call.pid, call.args[4] as i32)
        && optional::is_leftover(&path)
    {
        let _ = std::fs::remove_file(format!("/proc/{}/root{path}", call.pid));
    }
    Response::Error(abi::ENOSYS)
}

impl Warden {
    pub(super) fn on_notification(&mut self) -> io::Result<()> {
        if let Some(call) = self.listener.recv()?
            && let Some(response) = self.dispatch(&call)?
        {
            self.listener.respond(&call, response)?;
        }
        Ok(())
    }

    fn dispatch(&mut self, call: &Notification) -> io::Result<Option<Response>> {
        if self.execs.claims(call) {
            if let Some((to, outcome)) = self.execs.on_syscall(call, &self.tree, &self.listener) {
                self.complete_departure(Pid(call.pid), to, outcome);
            }
            return Ok(None);
        }
        if let Some((directory, path)) = filter::nonblocking_write(call.nr as u64, &call.args) {
            return Ok(self.on_nonblocking_write(call, directory, path));
        }
        let [a, b, c, d, ..] = call.args;
        if call.nr as u64 == SYS_PTRACE {
            // Request 0 is `PTRACE_TRACEME`.
            let tracee = if a == 0 { call.pid } else { b as i32 };
            self.summarize(|it| it.on_attach(Pid(tracee)));
        }
        Ok(match call.nr as u64 {
            nr if optional::is_denied(call.pid, nr, &call.args) => Some(deny(call)),
            nr if self.storage.is_some() && GROWING.contains(&nr) => {
                self.check_write(call).or(Some(Response::Continue))
            }
            abi::SYS_OPEN => self.on_open(call, a, b, c),
            abi::SYS_OPENAT => self.on_open(call, b, c, d),
            abi::SYS_EXECVE | abi::SYS_SET_ROBUST_LIST => self.on_start(call),
            abi::SYS_SETSID => {
                if let Some(pid) = caller(call) {
                    self.register(pid);
                    self.tree.on_setsid(pid)?;
                }
                Some(Response::Continue)
            }
            nr if yama::is_clone(nr) => {
                let pid = caller(call).unwrap_or(Pid(0));
                if !yama::on_clone(call, pid, &self.movers, &self.listener)? {
                    self.cpu_times.hold(*call, pid);
                }
                None
            }
            nr if strict::is_looked_at(nr) => Some(match strict::unsupported(nr, &call.args) {
                Some(what) => self.on_unsupported(call, &what),
                None => Response::Continue,
            }),
            nr => match table::find(nr).filter(table::is_only_at_home) {
                Some(row) => Some(self.on_unsupported(call, &format!("system call {}", row.name))),
                None => self.on_time_syscall(call),
            },
        })
    }

    /// Applies the size limit of private files. Returns `None` if the syscall extends no file.
    fn check_write(&mut self, call: &Notification) -> Option<Response> {
        let storage = self.storage.clone()?;
        let write = PendingWrite::of(&storage, call)?;
        if write.needs_recount(&storage) {
            self.refresh();
            storage.count(self.tree.iter().map(|process| process.pid().0));
        }
        Some(write.decide(&storage))
    }

    /// A syscall that works only at home, under `mosrun -e`, `-w` or `-u`.
    fn on_unsupported(&mut self, call: &Notification, what: &str) -> Response {
        let Some(pid) = caller(call) else {
            return Response::Continue;
        };
        self.register(pid);
        let say = |then| tracked::say(pid.0, &format!("mosrun: {what} is not supported: {then}\n"));
        let process = self.tree.get(pid).filter(|process| !process.is_native());
        match process.map(|process| process.settings().unsupported) {
            None | Some(interface::DONE_AT_HOME) => return Response::Continue,
            Some(interface::KILLS) => {
                say(format!("killing process {pid}, which was started with -u"));
                if unix::kill(pid.0, abi::SIGKILL).is_err() {
                    log::debug!("{pid} has ended");
                }
            }
            Some(interface::REPORTED) => say(format!("returning an error to process {pid}")),
            Some(_) => {}
        }
        Response::Error(abi::ENOSYS)
    }

    fn on_open(
        &mut self,
        call: &Notification,
        address: u64,
        flags: u64,
        value: u64,
    ) -> Option<Response> {
        let Ok(path) = mem::read_string(call.pid, address, MAX_NAME) else {
            return Some(Response::Continue);
        };
        if path == interface::PRIORITY {
            self.listener.open_later(call.id, nodes::priority);
            return None;
        }
        let Some(pid) = caller(call) else {
            return Some(Response::Continue);
        };
        if let Some(name) = interface::name_of(&path, pid.0) {
            let open = Open {
                pid,
                name,
                mode: (flags & 3) as u32,
                value,
            };
            return match stub::is_inside(call.ip) {
                true if name == LOST => {
                    self.record_loss(pid);
                    Some(Response::Error(abi::ENOENT))
                }
                _ if name == pools::ADMIT => Some(
                    self.pools
                        .admit(pid, value, |it| self.cpu_times.remote_ns(it)),
                ),
                _ if name == pools::WORKER => {
                    let (response, is_repeated) = self.pools.on_worker_request(value);
                    self.summarize(|it| it.repeated_tasks += u64::from(is_repeated));
                    Some(response)
                }
                true if name == tasks::BEFORE_CREATION => {
                    let file = address + path.len() as u64 + 1;
                    let file = mem::read_string(call.pid, file, libc::PATH_MAX as usize);
                    let file = OsString::from_vec(file.unwrap_or_default());
                    (self.pools.creations).before_open(pid, Fd::from_arg(value), file.as_ref());
                    Some(Response::Error(abi::ENOENT))
                }
                true if name == tasks::AFTER_CREATION => {
                    self.pools.creations.after_open(pid);
                    Some(Response::Error(abi::ENOENT))
                }
                true if name == tasks::REPORT => {
                    self.pools.creations.forget(pid);
                    let channel = self
                        .pools
                        .workers
                        .on_report(pid, tasks::Report::unpack(value));
                    Some(channel.map_or(Response::Error(abi::ENOENT), |it| returns(it.0)))
                }
                _ if name == WAS_LOST => match self.losses.contains(Pid::from_arg(value)) {
                    true => Some(Response::Error(libc::EOWNERDEAD)),
                    false => Some(Response::Error(abi::ENOENT)),
                },
                true => {
                    if matches!(name, ctl::USED | ctl::VACANT) {
                        self.before_remote_exit(pid);
                    }
                    self.on_deputy_request(call, open)
                }
                false => self.on_interface(call, open),
            };
        }
        if names::parse(&path).is_some() {
            self.locate(pid, call);
            if self.tree.is(pid, |process| !process.is_native()) {
                // The open of a mailbox is restarted once the process has a host.
                self.listener
                    .hold(call, &String::from_utf8_lossy(&path), 0, 0)?;
                return self.on_own_request(call, pid, Target::Hosted);
            }
        }
        Some(Response::Continue)
    }

    /// Serves the names of `wire::ctl`, which hosts open through their deputies.
    fn on_deputy_request(&mut self, call: &Notification, open: Open<'_>) -> Option<Response> {
        let Open {
            pid,
            name,
            mode,
            value,
        } = open;
        if HELD_HOST_REQUESTS.contains(&name) || Account::parse(name).is_some() {
            self.listener.hold(call, name, mode, value)?;
        }
        let (fd, node) = (Fd::from_arg(value), Ipv4Addr::from(value as u32));
        Some(match name {
            ctl::AWAY_TIME => {
                self.on_time_query(HostQuery::new(*call, pid, mode, Pid::from_arg(value)))?
            }
            ctl::USED => {
                self.record_cpu_time(pid, value, Reporter::Deputy(pid, call));
                self.cpu_times
                    .record_peaks(pid, call.args[PEAK_ARGUMENT], 0);
                returns(0)
            }
            PEAK_MEMORY => {
                let asked = HostQuery::new(*call, pid, mode, Pid::from_arg(value));
                returns(self.cpu_times.remote_peak(asked.query) as i64)
            }
            ctl::LEGACY => self.on_child_time(call, pid, value),
            ctl::ADDRESS_OF => returns(u32::from(nodes::address(node))),
            ctl::HAS_ALONE => returns(is_sole_owner(pid, fd)),
            ctl::UNLOCKED => returns(locks::is_unlocked(pid.0)),
            ctl::COPY_SHARED | ctl::COPY_PRIVATE | ctl::RELEASE_UNMAPPED | ctl::RELEASE_ALL => {
                self.locate(pid, call);
                returns(self.on_lease_request(pid, name, value))
            }
            ctl::LENDS if self.storage.as_ref().is_some_and(|it| it.has(pid.0, fd.0)) => {
                self.refresh();
                let lent = may_lend(&self.tree, pid, fd);
                returns(if lent { ctl::LENT } else { ctl::STAYS })
            }
            ctl::LENDS => returns(0),
            ctl::MAIL_PLUG | ctl::MAIL_FILL | ctl::MAIL_PARK => {
                response(self.on_mailbox_request(call, open), abi::EMFILE)
            }
            ctl::ENDS | ctl::OTHER_END | ctl::BRIDGE => {
                self.return_file(call, self.streams.open(pid, name, value))
            }
            journal::CREATE => {
                self.listener.hold(call, name, mode, value)?;
                let file = self.create_journal(pid);
                self.return_file(call, file)
            }
            _ if journal::QUERIES.contains(&name) => {
                returns(self.on_journal_request(pid, name, mode, value))
            }
            journal::FOLLOWED => {
                self.refresh_active();
                returns(self.followers.is_followed(&self.tree, pid, fd, mode == 1))
            }
            EXPIRE_PARENT if value == 1 => returns(self.expire_leases_of_parent(pid)),
            ctl::DEVICE => mm::lend_device(call, &self.listener),
            ctl::ONLOOKERS => {
                self.locate(pid, call);
                match self.movers.has(pid) {
                    true => returns(0),
                    false => returns(self.readers.watch(&self.tree, pid, call.ip, fd)),
                }
            }
            ctl::WHOLE => returns(self.placement.is_whole_script(pid)),
            ctl::DISABLED => returns(Disabled::current().unwrap_or_default().0),
            ctl::VACANT if !self.placement.is_enabled() => returns(ctl::NEVER),
            // Only new programs reuse hosts, so those of a pool would accumulate.
            ctl::VACANT if self.placement.is_brief_worker(pid) => returns(ctl::NOT_NOW),
            ctl::VACANT => returns(self.idle_hosts.add(&self.tree, pid, mode, value)),
            ctl::SUCCEEDS if value == 0 => {
                self.execs.cancel(pid);
                returns(0)
            }
            ctl::SUCCEEDS => self
                .execs
                .begin_on_own_host(&self.tree, call, pid, fd, mode),
            ctl::EXECUTES if value == 0 => {
                self.cancel_start(pid);
                returns(0)
            }
            ctl::EXECUTES => self.start_program(call, pid, node)?,
            _ => match Account::parse(name) {
                Some(account) => self.accounting().system_time(pid, account, value),
                None => self.on_interface(call, open)?,
            },
        })
    }

    fn on_lease_request(&mut self, pid: Pid, name: &str, value: u64) -> i64 {
        self.leases.on_host_request(pid);
        let reply = match name {
            ctl::RELEASE_ALL => {
                self.leases.release(pid);
                0
            }
            ctl::RELEASE_UNMAPPED => {
                self.leases.release_unmapped(pid);
                self.leases.has(pid).into()
            }
            _ if !self.tree.contains(pid) => 0,
            _ => {
                let (is_shared, limit) = (name == ctl::COPY_SHARED, self.max_leases());
                self.check_soon(pid);
                self.leases
                    .acquire_for_guest(&self.tree, pid, value, is_shared, limit)
            }
        };
        self.leases.report_changes(&mut self.mosd);
        reply
    }

    /// Records the CPU time of exited children. The reply says whether each must be reported separately.
    fn on_child_time(&mut self, call: &Notification, parent: Pid, value: u64) -> Response {
        let child = Pid::from_arg(value >> ctl::LEGACY_BITS);
        let ns = value % (1 << ctl::LEGACY_BITS);
        if child == Pid(0) && ns > 0 {
            self.accounting().add_children(parent, ns);
            self.cpu_times
                .record_peaks(parent, 0, call.args[PEAK_ARGUMENT]);
            self.attribute_time(parent, ns, Reporter::Deputy(parent, call));
        } else if procfs::stat(child.0).is_ok_and(|stat| stat.ppid == parent.0) {
            self.record_cpu_time(child, ns, Reporter::Deputy(parent, call));
            self.cpu_times
                .record_peaks(child, call.args[PEAK_ARGUMENT], 0);
        }
        returns(self.placement.is_enabled())
    }

    fn on_mailbox_request(&mut self, call: &Notification, open: Open<'_>) -> io::Result<i32> {
        let Open { pid, value, .. } = open;
        self.register(pid);
        let (mailboxes, listener) = (&mut self.mailboxes, &self.listener);
        match (open.name, open.mode) {
            (ctl::MAIL_PLUG, 1) => mailboxes.create(call, listener, Plug::To(value.into())),
            (ctl::MAIL_PLUG, _) => mailboxes
                .create(call, listener, Plug::Mailbox(pid.0))
                .inspect(|_| self.mosd.send(&ToMosd::Mailbox { pid: pid.0 })),
            (ctl::MAIL_FILL, _) => mailboxes.fill(pid, value),
            (_, mode) => mailboxes.park(call, listener, pid, mode),
        }
    }

    /// Serves the program interface in `/proc/self`.
    fn on_interface(&mut self, call: &Notification, open: Open<'_>) -> Option<Response> {
        let Open {
            pid,
            name,
            mode,
            value,
        } = open;
        if name == "moskeepnode" && mode == 0 {
            return Some(returns(self.tree.keeps_node(pid)));
        }
        self.locate(pid, call);
        Some(match name {
            // The kernel reports that the name does not exist.
            _ if name != interface::INSIDE && self.tree.is(pid, Process::is_native) => {
                Response::Continue
            }
            "in_cluster" if mode == 0 => returns(nodes::in_cluster(value as u32)),
            "in_cluster" => Response::Error(abi::EINVAL),
            interface::PRIVATE => {
                let storage = self.storage.as_ref();
                returns(storage.is_some_and(|it| is_private_path(it, pid, value)))
            }
            summary::Request::NAME => self.begin_summary(pid, value),
            summary::TASKS => {
                self.summarize(|it| it.on_finished_tasks(value as u32));
                Response::Error(libc::EEXIST)
            }
            Announcement::NAME => self.on_announcement(call, pid, value)?,
            "mosstart" | "mosstartf" => {
                self.on_nested_mosrun(call, pid, (value as u32).into(), name == "mosstartf")?
            }
            _ => {
                if open.is_setting() && self.tree.contains(pid) {
                    self.listener.hold(call, name, mode, value)?;
                }
                match self.apply_setting(open) {
                    Some(ask) => self.on_ask(call, pid, ask)?,
                    None => Response::Continue,
                }
            }
        })
    }

    fn apply_setting(&mut self, open: Open<'_>) -> Option<Ask> {
        let (Open { pid, name, .. }, home) = (open, self.home());
        let process = self.tree.get_mut(pid)?;
        let whereami = match process.node() {
            Some(node) if name == "whereami" && node != home => nodes::number(node),
            _ => 0,
        };
        let settings = process.settings_mut();
        let before = settings.clone();
        let ask = interface::serve(settings, name, open.mode, open.value as i64, whereami);
        if before.checkpoint_interval != settings.checkpoint_interval {
            self.checkpoints
                .set_interval(pid, settings.checkpoint_interval);
        }
        if before != *settings {
            let message = process.settings_message();
            self.send_hosts(message);
        }
        ask
    }

    fn on_ask(&mut self, call: &Notification, pid: Pid, ask: Ask) -> Option<Response> {
        Some(match ask {
            Ask::Value(value) => returns(value),
            Ask::Fail(errno) => Response::Error(errno),
            // No host would serve its mailboxes.
            Ask::Native(true) if self.mailboxes.are_used_by(pid) => Response::Error(abi::EMFILE),
            Ask::Native(native) => {
                self.tree.update(pid, |process| process.set_native(native));
                returns(0)
            }
            Ask::CheckpointExit(child) => returns(self.checkpoints.take_exit(pid, Pid(child))),
            Ask::CannotMove => {
                let why = admission::obstacle(&self.tree, &self.movers, pid);
                let text = why.map_or(String::new(), |why| why + "\n");
                let file = unix::memfd(c"cantmove")
                    .and_then(|file| file.write_all_at(text.as_bytes(), 0).map(|()| file));
                self.return_file(call, file)
            }
            Ask::Migrate(wanted) => {
                let to = match wanted {
                    Wanted::Known(to) => to,
                    Wanted::Number(number) => match nodes::resolve(number) {
                        Some(node) if node == self.home() => Target::Home,
                        Some(node) => Target::Node(node),
                        None => return Some(Response::Error(abi::ESRCH)),
                    },
                };
                self.unpin(pid);
                self.on_own_request(call, pid, to)?
            }
            Ask::Save => self.on_own_request(call, pid, Target::Save(After::GoesOn))?,
            Ask::NextSave => returns(self.checkpoints.number(self.tree.get(pid)?, 0)),
            Ask::NameSaves(at) => self.checkpoints.set_name(self.tree.get_mut(pid)?, at),
            Ask::Restart { file, answer } => {
                let started = self.restart(pid, Fd(file), Fd(answer));
                response(started.map(|()| 0), abi::EFAULT)
            }
            Ask::RestartAt(node) => {
                self.checkpoints.set_restart_node(pid, node);
                returns(0)
            }
        })
    }

    /// Makes an open(2) return `file`.
    fn return_file(&self, call: &Notification, file: io::Result<impl AsFd>) -> Response {
        let fd = file.and_then(|file| self.listener.add_fd(call.id, file.as_fd()));
        response(fd, abi::EPERM)
    }
}
