//! Reads, writes and ioctls on mailbox fds.

use std::io;

use super::MailFile;
use crate::guest::fastpath::IoOutcome;
use crate::guest::host::Syscall;
use crate::guest::ipc::mailbox::Mailboxes;
use crate::guest::ipc::mailbox::transport::SendResult;
use crate::guest::ipc::{Revealed, Served, served};
use crate::guest::task::{Action, Current};
use crate::mail::filter::{Filter, MOST_STORED, SIZE};
use crate::mail::mailbox::{Mailbox, Reading};
use crate::mail::{Address, MOST_BYTES};
use crate::sys::abi::{self, EAGAIN, EBADF, EFAULT, EINVAL, ENODATA, ERESTARTSYS};
use crate::sys::mem::word64;
use crate::syscall::streams::Parts;
use crate::syscall::{GuestMemory, segments};
use crate::wire::mail::Plug;

/// The requests of `mosix.h`.
const SIOCINTERESTED: u64 = 0x8985;
const SIOCSTOREINTERESTS: u64 = 0x8986;
const SIOCWHICH: u64 = 0x8987;
const FIONBIO: u64 = 0x5421;
/// The count with which `read` only peeks.
const PEEK: u64 = u64::MAX;

impl Mailboxes {
    pub(super) fn transfer(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        file: MailFile,
    ) -> io::Result<Served> {
        let [_, address, count, ..] = call.args;
        if matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV) != file.is_outgoing() {
            return Ok(served(Action::error(EBADF)));
        }
        let buffers = match call.nr {
            abi::SYS_READ | abi::SYS_WRITE => Some(vec![(address, count)]),
            _ => segments(&current.memory(), address, count),
        };
        let Some(buffers) = buffers.map(Parts) else {
            return Ok(served(Action::error(EINVAL)));
        };
        if let Some(action) = current.deliver_before(call)? {
            return Ok(served(action));
        }
        match file.role {
            Plug::To(to) => self.send(current, to, file, &buffers),
            Plug::Mailbox(_) => self.receive(current, call, file, &buffers),
        }
    }

    fn transferred(&mut self, result: i64) -> Served {
        self.rendezvous.complete();
        Some((IoOutcome::Transfer(result), Revealed::Anything))
    }

    fn send(
        &mut self,
        current: &Current,
        to: Address,
        file: MailFile,
        buffers: &Parts,
    ) -> io::Result<Served> {
        let len = buffers.len();
        if len > MOST_BYTES {
            return Ok(served(Action::error(EINVAL)));
        }
        let payload = || {
            let mut payload = vec![0; len as usize];
            buffers
                .fetch(&current.memory(), 0, &mut payload)
                .map_or(Err(EFAULT), |()| Ok(payload))
        };
        Ok(
            match self
                .transport(current)?
                .send(to, (len, file.nonblocking), payload)
            {
                SendResult::Sent => self.transferred(len as i64),
                SendResult::Failed(errno) => served(Action::error(errno)),
                SendResult::Later => self.block(-ERESTARTSYS),
            },
        )
    }

    fn receive(
        &mut self,
        current: &Current,
        call: &Syscall,
        file: MailFile,
        buffers: &Parts,
    ) -> io::Result<Served> {
        let len = buffers.len();
        let peeks = call.nr == abi::SYS_READ && len == PEEK;
        if len == 0 || !peeks && len > i64::MAX as u64 {
            return Ok(served(Action::error(EINVAL)));
        }
        let filter = match self.active_filter(current) {
            Ok(filter) => filter,
            Err(errno) => return Ok(served(Action::error(errno))),
        };
        let transport = self.transport(current)?;
        let mut state = transport.state();
        transport.take_over(&mut state);
        let is_delivered = state.is_delivered();
        let Some(mailbox) = &mut state.reception.mailbox else {
            return Ok(self.transferred(-i64::from(EBADF)));
        };
        let nonblocking = peeks || file.nonblocking || mailbox.flags.is_impatient();
        let result = match mailbox.read(&filter, len as usize) {
            Reading::Text(_, index) if peeks => mailbox.has_seen(index) as i64,
            Reading::Text(payload, index) => match buffers.store(&current.memory(), payload) {
                Ok(()) => {
                    let len = payload.len() as i64;
                    mailbox.has_read(index, filter.keeps);
                    len
                }
                Err(_) => -i64::from(EFAULT),
            },
            Reading::End => 0,
            Reading::Unfit => -i64::from(ENODATA),
            // The process may have sent itself a message.
            Reading::Nothing if nonblocking && is_delivered => -i64::from(EAGAIN),
            Reading::Nothing => {
                if nonblocking {
                    transport.request_acks(&mut state);
                }
                state.is_awaited = true;
                return Ok(self.block(-ERESTARTSYS));
            }
        };
        // The read may have freed credit.
        state.reception.share();
        state.flush_replies();
        if state.has_output() {
            transport.wake();
        }
        Ok(self.transferred(result))
    }

    /// The program can change its conditions between reads without a syscall.
    fn active_filter(&self, current: &Current) -> Result<Filter, i32> {
        match self.filter {
            0 => Ok(Filter::default()),
            address => read_filter(current, address),
        }
    }

    pub(super) fn ioctl(
        &mut self,
        current: &Current,
        call: &Syscall,
        file: MailFile,
    ) -> io::Result<Served> {
        let [_, request, address, ..] = call.args;
        let result = match request {
            FIONBIO => current
                .memory()
                .read_vec(address, 4)
                .map_err(|_| EFAULT)
                .map(|value| {
                    self.set_nonblocking(current, call.fd(), value != [0; 4]);
                    0
                }),
            _ if file.is_outgoing() => return Ok(None),
            SIOCINTERESTED => Ok(std::mem::replace(&mut self.filter, address) as i64),
            SIOCSTOREINTERESTS | SIOCWHICH | abi::FIONREAD => {
                match &mut self.transport(current)?.state().reception.mailbox {
                    Some(mailbox) => self.queue_ioctl(current, mailbox, request, address),
                    None => Err(EBADF),
                }
            }
            _ => return Ok(None),
        };
        Ok(served(result.map_or_else(Action::error, Action::Reply)))
    }

    fn queue_ioctl(
        &self,
        current: &Current,
        mailbox: &mut Mailbox,
        request: u64,
        address: u64,
    ) -> Result<i64, i32> {
        let store = |bytes: &[u8]| current.memory().write(address, bytes).map_err(|_| EFAULT);
        match request {
            SIOCSTOREINTERESTS => {
                let header = current.memory().read_vec(address, 16).map_err(|_| EFAULT)?;
                let (count, first) = (word64(&header, 0), word64(&header, 8));
                if count > MOST_STORED {
                    return Err(EINVAL);
                }
                let addresses = (first..).step_by(SIZE).take(count as usize);
                mailbox.stored = addresses
                    .map(|address| Ok(read_filter(current, address)?.stored()))
                    .collect::<Result<_, i32>>()?;
                Ok(0)
            }
            SIOCWHICH => {
                let bitmap = mailbox.which();
                if !bitmap.is_empty() {
                    store(&bitmap)?;
                }
                Ok(mailbox.stored.len() as i64)
            }
            _ => {
                let next = match mailbox
                    .read(&self.active_filter(current).unwrap_or_default(), usize::MAX)
                {
                    Reading::Text(payload, _) => payload.len() as i32,
                    _ => 0,
                };
                store(&next.to_le_bytes()).map(|()| 0)
            }
        }
    }
}

fn read_filter(current: &Current, address: u64) -> Result<Filter, i32> {
    let mut bytes = [0; SIZE];
    current
        .memory()
        .read(address, &mut bytes)
        .map_err(|_| EFAULT)?;
    Filter::parse(&bytes).map_err(|_| EINVAL)
}
