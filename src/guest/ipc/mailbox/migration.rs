//! Mailboxes across fork, exec and migration.

use std::io;
use std::time::{Duration, Instant};

use super::MailFile;
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::task::{Current, FdKind, Task};
use crate::mail::carried::Carried;
use crate::migrate::deputy::checked;
use crate::sys::ids::Fd;
use crate::sys::plug;
use crate::wire::codec;
use crate::wire::ctl::FromHost;
use crate::wire::mail::Plug;
use crate::wire::refusal::Refusal;
use crate::wire::warden;

const WRITE_SIZE: usize = 256 << 10;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Delays the migration of a process that waits for a peer. Two that kept migrating would never
/// connect.
#[derive(Default)]
pub enum Rendezvous {
    #[default]
    None,
    Waiting(Instant),
    Complete(Instant),
}

impl Rendezvous {
    const TIMEOUT: Duration = Duration::from_millis(300);
    /// Time for further messages after the first.
    const LINGER: Duration = Duration::from_millis(10);

    pub fn begin(&mut self) {
        if let Self::None = self {
            *self = Self::Waiting(Instant::now() + Self::TIMEOUT);
        }
    }

    pub fn complete(&mut self) {
        if let Self::Waiting(_) = self {
            *self = Self::Complete(Instant::now() + Self::LINGER);
        }
    }
}

impl Mailboxes {
    pub fn delays_migration_until(&self) -> Option<Instant> {
        match self.rendezvous {
            Rendezvous::Waiting(until) | Rendezvous::Complete(until) if Instant::now() < until => {
                Some(until)
            }
            _ => None,
        }
    }

    pub fn before_fork(&mut self, current: &mut Current) -> io::Result<()> {
        self.files
            .values_mut()
            .for_each(|file| file.is_shared = true);
        self.block_placeholders(current)
    }

    pub fn on_fork(&self, parent: &Task, child: &mut Task) -> Mailboxes {
        let mut files = self.files.clone();
        files.retain(|_, file| file.is_outgoing());
        for (fd, inode) in parent
            .fds()
            .mail_fds()
            .filter(|(_, inode)| files.contains_key(inode))
        {
            child.fds_mut().set_kind(fd, FdKind::Mail(inode));
        }
        Mailboxes {
            files,
            ..Mailboxes::default()
        }
    }

    /// Takes over what [`Mailboxes::capture`] has returned on another host.
    pub fn restore(&mut self, task: &mut Task, encoded: &[u8]) -> io::Result<()> {
        if encoded.is_empty() {
            return Ok(());
        }
        let state: Carried = codec::decode(encoded)?;
        if state.fds.is_empty() {
            return Ok(());
        }
        for &(fd, inode) in &state.fds {
            task.fds_mut().set_kind(Fd(fd), FdKind::Mail(inode));
        }
        for &(inode, role) in &state.plugs {
            let file = MailFile {
                role,
                nonblocking: state.impatient.contains(&inode),
                level: matches!(role, Plug::To(_)).then_some(plug::FULL as u16),
                generation: 0,
                is_shared: true,
            };
            self.files.insert(inode, file);
        }
        self.filter = state.filter;
        self.start_transport(task, state)?;
        self.release_closed(task);
        Ok(())
    }

    /// Encodes the state, and suspends all traffic until [`Mailboxes::resume`].
    pub fn capture(&self, task: &Task) -> Vec<u8> {
        match self.is_empty() {
            true => Vec::new(),
            false => codec::encode(&self.freeze(task)),
        }
    }

    fn freeze(&self, task: &Task) -> Carried {
        let queues = self.transport.as_ref().map(|transport| transport.freeze());
        self.send_last_signal(task);
        let nonblocking = self.files.iter().filter(|(_, file)| file.nonblocking);
        Carried {
            fds: task
                .fds()
                .mail_fds()
                .map(|(fd, inode)| (fd.0, inode))
                .collect(),
            plugs: self
                .files
                .iter()
                .map(|(inode, file)| (*inode, file.role))
                .collect(),
            impatient: nonblocking.map(|(inode, _)| *inode).collect(),
            filter: self.filter,
            ..queues.unwrap_or_default()
        }
    }

    /// Sends the `SIGIO` for a message that the event loop has not seen. The next host would not.
    fn send_last_signal(&self, task: &Task) {
        let is_due = self.transport.as_ref().is_some_and(|transport| {
            let mut state = transport.state();
            (state.reception.mailbox.as_ref()).is_some_and(|it| it.flags.signals())
                && task.is_leaving()
                && std::mem::take(&mut state.has_events)
        });
        if is_due {
            task.control().send(&FromHost::Mail {
                pid: task.home().pid,
                // No thread polls at home now.
                fd: -1,
                turn: 0,
                signal: true,
            });
        }
    }

    /// First waits for delivery, because at home the process can act before it has a host again.
    pub fn park_for_return(&mut self, current: &mut Current) -> Result<(), Refusal> {
        if self
            .transport
            .as_ref()
            .is_some_and(|transport| !transport.wait_for_delivery(DELIVERY_TIMEOUT))
        {
            return Err(Refusal::passing(
                "messages that it sent are still in transit",
            ));
        }
        Ok(self.park(current, self.filter)?)
    }

    pub fn park_for_exec(&mut self, current: &mut Current) -> io::Result<()> {
        self.park(current, 0)
    }

    /// Leaves the state with the warden for the next host.
    fn park(&mut self, current: &mut Current, filter: u64) -> io::Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        self.block_placeholders(current)?;
        let state = Carried {
            filter,
            ..self.freeze(current)
        };
        self.is_parked = true;
        if state.mailbox.is_none() && state.lines.is_empty() && state.impatient.is_empty() {
            return Ok(());
        }
        let reply = current.deputy().call_warden(warden::ParkMail)?;
        let fd = reply.map_err(io::Error::from_raw_os_error)?;
        let (bytes, mut offset) = (codec::encode(&state), 0);
        while offset < bytes.len() {
            let part = &bytes[offset..bytes.len().min(offset + WRITE_SIZE)];
            offset += checked(current.deputy().write_part(fd.0, offset as u64, part)?)? as usize;
        }
        current.close_at_home(fd)?;
        current.collect_signals()
    }

    pub fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Continues after a failed exec or migration.
    pub fn resume(&mut self, current: &mut Current) -> io::Result<()> {
        if std::mem::take(&mut self.is_parked) {
            current.deputy().tell_warden(warden::UnparkMail)?;
            current.collect_signals()?;
        }
        if let Some(transport) = &self.transport {
            transport.thaw();
        }
        Ok(())
    }
}
