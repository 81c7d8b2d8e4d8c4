//! Forwards a whole `get` or `put` of a Python queue as one request (`syscall::queue`).

use std::io;

use crate::guest::forward::staging_area;
use crate::guest::host::Syscall;
use crate::guest::shm::SharedMemory;
use crate::guest::task::{Action, Current};
use crate::sys::abi::{EFAULT, EOPNOTSUPP, PROT_WRITE};
use crate::sys::ids::Fd;
use crate::syscall::Plan;
use crate::syscall::queue::QueueCall;
use crate::wire::channel::{INLINE_IN, PARKING};

impl SharedMemory {
    /// After `EOPNOTSUPP`, the program uses ordinary syscalls and memory accesses.
    pub fn on_queue_call(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        queue: &QueueCall,
    ) -> io::Result<Action> {
        if !is_at_home(current, queue) {
            return Ok(Action::error(EOPNOTSUPP));
        }
        self.commit(current)?;
        let staging = match queue.staging_len() {
            len if len <= PARKING - INLINE_IN => Some(current.deputy().base + INLINE_IN),
            len => staging_area(current, len.next_power_of_two())?,
        };
        let Some(base) = staging else {
            return Ok(Action::error(EOPNOTSUPP));
        };
        current.set_extra_mask(call)?;
        current.collect_signals()?;
        if current.deliver_before(call)?.is_some() {
            // Python runs its handlers only when the syscall returns, so it must not be restarted.
            return Ok(Action::Reply(0));
        }
        Ok(match queue.forward(&current.memory(), base) {
            Ok(forward) => Action::execute(Plan::Forward(forward)),
            Err(_) => Action::error(EFAULT),
        })
    }
}

fn is_at_home(current: &Current, queue: &QueueCall) -> bool {
    let (fds, maps) = (current.fds(), current.forwarded_maps());
    let is_forwarded = |address: u64| {
        address.is_multiple_of(16) && maps.at(address).is_some_and(|it| it.prot & PROT_WRITE != 0)
    };
    queue.semaphores().all(is_forwarded)
        && queue
            .fds()
            .map(Fd)
            .all(|fd| fds.get(fd).is_at_home() && !fds.is_hidden(fd))
}
