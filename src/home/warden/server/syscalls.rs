//! Dispatches seccomp notifications. A handler returns `None` if it replies itself, now or later.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use crate::home::filter;
use crate::home::interface::{self, Ask, Wanted};
use crate::home::summary::SYS_PTRACE;
use crate::home::warden::Warden;
use crate::home::warden::fs::{PendingWrite, is_private_path};
use crate::home::warden::link::{nodes, response};
use crate::home::warden::migration::{admission, yama};
use crate::home::warden::tree::{Process, caller};
use crate::mail::names;
use crate::sys::ids::{Fd, Pid};
use crate::sys::seccomp::{Notification, Response};
use crate::sys::{abi, mem, optional, procfs, stub, tracked, unix};
use crate::syscall::{GROWING, strict, table};
use crate::wire::control::{After, Target};
use crate::wire::system_time::Account;
use crate::wire::warden::{self, Request, WorkerOp};

/// Longer paths do not belong to the program interface.
pub(super) const MAX_NAME: usize = 64;

/// An open(2) of a name of the program interface.
#[derive(Clone, Copy)]
struct Open<'a> {
    pid: Pid,
    name: &'a str,
    /// The access mode, and the third argument.
    mode: u32,
    value: u64,
}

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
            return self.on_pseudo_file(call, open, address + path.len() as u64 + 1);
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

    /// `text` is the address after the NUL of the path.
    fn on_pseudo_file(
        &mut self,
        call: &Notification,
        open: Open<'_>,
        text: u64,
    ) -> Option<Response> {
        let (pid, words) = (open.pid, [open.mode.into(), open.value, call.args[4]]);
        let request = Request::decode(&warden::Open::new(open.name, words));
        if let Some(request) = request.filter(|_| stub::is_inside(call.ip)) {
            if matches!(request, Request::ExitUsage(..) | Request::OfferHost(..)) {
                self.before_remote_exit(pid);
            }
            if request.needs_hold() {
                self.listener.hold(call, open.name, open.mode, open.value)?;
            }
            match self.on_deputy_request(call, pid, request, text)? {
                Response::Continue => {}
                response => return Some(response),
            }
        }
        Some(match request {
            Some(Request::AdmitPool(percent, stalled)) => {
                (self.pools).admit(pid, percent, stalled, |it| self.cpu_times.remote_ns(it))
            }
            Some(Request::Worker(op, worker, count)) => {
                let response = self.pools.on_worker_request(op, worker, count);
                self.summarize(|it| it.repeated_tasks += u64::from(op == WorkerOp::Repeated));
                match op == WorkerOp::Repeated && self.losses.notices.is_combined(worker) {
                    true => Response::Error(libc::EALREADY),
                    false => response,
                }
            }
            Some(Request::AddChildTime(is_system, ms)) => {
                let ns = u64::from(ms) * 1_000_000;
                self.accounting().add_children(pid, ns);
                if is_system {
                    self.accounting().system_time(pid, Account::Children, ns);
                }
                Response::Error(libc::EEXIST)
            }
            Some(Request::WasLost(other)) => match self.losses.contains(other) {
                true => Response::Error(libc::EOWNERDEAD),
                false => Response::Error(abi::ENOENT),
            },
            Some(Request::KeepsNode) if open.mode == 0 => returns(self.tree.keeps_node(pid)),
            _ => self.on_interface(call, open, request)?,
        })
    }

    /// Serves the program interface in `/proc/self`.
    fn on_interface(
        &mut self,
        call: &Notification,
        open: Open<'_>,
        request: Option<Request>,
    ) -> Option<Response> {
        let Open {
            pid,
            name,
            mode,
            value,
        } = open;
        self.locate(pid, call);
        Some(match request {
            // The kernel reports that the name does not exist.
            _ if name != interface::INSIDE && self.tree.is(pid, Process::is_native) => {
                Response::Continue
            }
            None if name == "in_cluster" && mode == 0 => returns(nodes::in_cluster(value as u32)),
            None if name == "in_cluster" => Response::Error(abi::EINVAL),
            Some(Request::IsPrivate(path)) => {
                let storage = self.storage.as_ref();
                returns(storage.is_some_and(|it| is_private_path(it, pid, path)))
            }
            Some(Request::BeginSummary(text)) => self.begin_summary(pid, text),
            Some(Request::TasksFinished(count)) => {
                self.summarize(|it| it.on_finished_tasks(pid, count));
                Response::Error(libc::EEXIST)
            }
            Some(Request::TasksPlanned(is_fewer, is_pools, count)) => {
                let change = i64::from(count) * if is_fewer { -1 } else { 1 };
                self.summarize(|it| match is_pools {
                    true => it.plans.add_open_pools(pid, change),
                    false => it.plans.add_tasks(pid, change),
                });
                Response::Error(libc::EEXIST)
            }
            Some(Request::TimeLeft(seconds)) => {
                self.summarize(|it| it.plans.set_time_left(pid, seconds));
                Response::Error(libc::EEXIST)
            }
            Some(Request::Announce(what)) => self.on_announcement(call, pid, what)?,
            Some(Request::StartOn(node)) => self.on_nested_mosrun(call, pid, node, false)?,
            Some(Request::TryStartOn(node)) => self.on_nested_mosrun(call, pid, node, true)?,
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
            if before != before.with_checkpoints_of(settings) {
                self.checkpoints.handover.insert([&*process]);
            }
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
            // A native program would stay wherever the migration takes it.
            Ask::Native(true)
                if self.tree.is(pid, |it| !it.is_home())
                    || self.movers.departure(pid).is_some() =>
            {
                Response::Error(abi::EBUSY)
            }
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
    pub(super) fn return_file(&self, call: &Notification, file: io::Result<impl AsFd>) -> Response {
        let fd = file.and_then(|file| self.listener.add_fd(call.id, file.as_fd()));
        response(fd, abi::EPERM)
    }
}
