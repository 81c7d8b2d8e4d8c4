//! Opens mailboxes and connections to them.

use std::io;
use std::sync::Arc;

use super::MailFile;
use crate::config::{Named, Paths};
use crate::guest::host::Syscall;
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::ipc::mailbox::transport::Transport;
use crate::guest::ipc::mailbox::worker::Worker;
use crate::guest::task::{Current, FdKind, Task};
use crate::image::HomeId;
use crate::mail::carried::Carried;
use crate::mail::mailbox::{Flags, Mailbox};
use crate::mail::names::{self, Name};
use crate::mail::{Address, MOST_ENDS, Sender};
use crate::sys::abi::{self, EINVAL, EMFILE, ENOENT, ENOMEM};
use crate::sys::ids::Fd;
use crate::sys::plug;
use crate::sys::process::random;
use crate::syscall::GuestMemory;
use crate::wire::channel::TOKEN_LEN;
use crate::wire::client::Client;
use crate::wire::ctl::FromHost;
use crate::wire::mail::{Plug, Stream};
use crate::wire::warden;

const O_WRONLY: u64 = 1;
const MAX_PATH: usize = 64;

impl Mailboxes {
    /// Returns the result if this is an open of a mailbox path.
    pub(super) fn open(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<i64>> {
        let ((abi::SYS_OPEN, [path, flags, mode, ..])
        | (abi::SYS_OPENAT, [_, path, flags, mode, ..])) = (call.nr, call.args)
        else {
            return Ok(None);
        };
        if self.is_empty() && flags & (abi::O_CREAT | O_WRONLY) == 0 {
            return Ok(None);
        }
        let Ok(path) = current.memory().read_cstr(path, MAX_PATH) else {
            return Ok(None);
        };
        let path = path.strip_suffix(&[0]).unwrap_or_default();
        if let Some(value) = self.last_message_property(current, path) {
            return Ok(Some(value));
        }
        let result = match names::parse(path) {
            Some(Name::Own) if flags & abi::O_CREAT != 0 => self.open_own(current, flags, mode)?,
            Some(Name::Of(_)) if flags & O_WRONLY == 0 => Err(EINVAL),
            Some(Name::Of(to)) => self.open_outgoing(current, flags, to)?,
            _ => return Ok(None),
        };
        current.collect_signals()?;
        Ok(Some(result.map_or_else(|errno| -errno, |fd| fd.0).into()))
    }

    fn last_message_property(&self, task: &Task, path: &[u8]) -> Option<i64> {
        let (process, name) = std::str::from_utf8(path)
            .ok()?
            .strip_prefix("/proc/")?
            .split_once('/')?;
        if process != "self" && process.parse() != Ok(task.home().pid) {
            return None;
        }
        let last = self
            .transport
            .as_ref()?
            .state()
            .reception
            .mailbox
            .as_ref()?
            .seen;
        let address = |node| i64::from(u32::from(node));
        let value = match name {
            "sender_home" => last.map(|last| address(last.from.home)),
            "sender_pid" => last.map(|last| i64::from(last.from.pid)),
            "sender_location" => last.map(|last| address(last.location)),
            "message_length" => last.map(|last| last.length as i64),
            _ => return None,
        };
        Some(value.unwrap_or(-i64::from(ENOENT)))
    }

    fn open_own(
        &mut self,
        current: &mut Current,
        flags: u64,
        mode: u64,
    ) -> io::Result<Result<Fd, i32>> {
        let Some(options) = Flags::of(mode & u64::from(u32::MAX)) else {
            return Ok(Err(EINVAL));
        };
        if let Some(&fd) = self.own_fds(current).first() {
            let transport = self.transport(current)?;
            let mut state = transport.state();
            if let Some(mailbox) = &mut state.reception.mailbox {
                mailbox.reopen(options);
            }
            state.reception.share();
            state.flush_replies();
            return Ok(Ok(fd));
        }
        let opened = self.add_file(current, flags, Plug::Mailbox(current.home().pid))?;
        if opened.is_ok() {
            let (transport, mut token) = (self.transport(current)?, [0; TOKEN_LEN]);
            random(&mut token)?;
            let mut state = transport.state();
            state.reception.mailbox = Some(Mailbox::new(identity(current), options));
            state.token = Some(token);
            drop(state);
            transport.wake();
        }
        Ok(opened)
    }

    fn open_outgoing(
        &mut self,
        current: &mut Current,
        flags: u64,
        to: Address,
    ) -> io::Result<Result<Fd, i32>> {
        if current
            .fds()
            .mail_fds()
            .filter(|(fd, _)| self.is_outgoing(current, *fd))
            .count()
            >= MOST_ENDS
        {
            return Ok(Err(EMFILE));
        }
        let home = match to.home.is_unspecified() || to.home == current.home().node {
            true => Some(current.home().node),
            false => {
                Client::node(&Paths::from_env(), Named::Address(to.home)).map(|node| node.name)
            }
        };
        match home {
            Some(home) => self.add_file(current, flags, Plug::To(Address { home, ..to })),
            None => Ok(Err(ENOENT)),
        }
    }

    fn add_file(
        &mut self,
        current: &mut Current,
        flags: u64,
        role: Plug,
    ) -> io::Result<Result<Fd, i32>> {
        let (fd, inode) = match create_placeholder(current, role)? {
            Ok(created) => created,
            Err(errno) => return Ok(Err(errno)),
        };
        if flags & abi::O_CLOEXEC != 0 {
            current.call_home(abi::SYS_FCNTL, [fd.arg(), abi::F_SETFD, abi::FD_CLOEXEC])?;
        }
        let file = MailFile {
            role,
            nonblocking: flags & abi::O_NONBLOCK != 0,
            level: None,
            generation: 0,
            is_shared: false,
        };
        self.files.insert(inode, file);
        current.fds_mut().set_kind(fd, FdKind::Mail(inode));
        Ok(Ok(fd))
    }

    pub(super) fn transport(&mut self, task: &Task) -> io::Result<Arc<Transport>> {
        match &self.transport {
            Some(transport) => Ok(Arc::clone(transport)),
            None => self.start_transport(task, Carried::default()),
        }
    }

    pub(super) fn start_transport(
        &mut self,
        task: &Task,
        state: Carried,
    ) -> io::Result<Arc<Transport>> {
        let origin = (identity(task), task.host().node(), task.host().port());
        let transport = Arc::new(Transport::new(origin, state)?);
        Worker::spawn(Arc::clone(&transport))?;
        Ok(Arc::clone(self.transport.insert(transport)))
    }

    /// Registers a sender that the warden has authenticated, and replies with the mailbox token.
    pub fn on_new_sender(&self, task: &Task, stream: Stream, sender: Sender) {
        let token = self.transport.as_ref().and_then(|transport| {
            let mut state = transport.state();
            state.reception.introduce(stream, sender);
            state.token
        });
        task.control().send(&FromHost::Knows {
            pid: task.home().pid,
            stream,
            door: token,
        });
    }
}

/// Returns the fd and inode of a new placeholder pipe, or an errno.
pub(super) fn create_placeholder(
    current: &mut Current,
    role: Plug,
) -> io::Result<Result<(Fd, u64), i32>> {
    let reply = match role {
        Plug::Mailbox(_) => current.deputy().call_warden(warden::OpenMailbox)?,
        Plug::To(to) => current.deputy().call_warden(warden::OpenMailTo(to))?,
    };
    let fd = match reply {
        Ok(Fd(fd)) => fd,
        Err(errno) => return Ok(Err(errno)),
    };
    let inode = plug::inode(&current.deputy().file_behind(fd)?);
    Ok(inode.map(|inode| (Fd(fd), inode)).ok_or(ENOMEM))
}

fn identity(task: &Task) -> Sender {
    let HomeId {
        node,
        pid,
        uid,
        gid,
        ..
    } = *task.home();
    Sender {
        address: Address { home: node, pid },
        uid,
        gid,
    }
}
