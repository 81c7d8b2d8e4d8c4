//! Shared memory that stays at home. The guest maps an empty placeholder, and each access to it
//! faults and is forwarded.
//!
//! - An access is complete at home before its thread continues, so all are sequentially consistent.
//! - An access is communication, like a forwarded syscall.
//! - Whatever cannot be forwarded has no effect here, and is repeated after a return home.
//!
//! The mappings are in the task: a child inherits them, and they migrate in the image. This state
//! starts anew on fork, exec and migration.

mod access;
mod bulk;
mod futex;
mod instruction;
mod mapping;
mod queue;
mod rate;
mod syscalls;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::config::Feature;
use crate::guest::cputime::CpuAccount;
use crate::guest::host::{Syscall, ignore_esrch, lock};
use crate::guest::shm::access::AccessError;
use crate::guest::shm::rate::RateLimit;
use crate::guest::task::{Action, Current};
use crate::guest::{forward, signal};
use crate::migrate::tracee;
use crate::sys::abi::{self, SI_ADDR, SI_CODE, SIG_DFL, SIG_IGN, SIGBUS, SIGTRAP};
use crate::sys::backing::Backing;
use crate::sys::mem::{word32, word64};
use crate::syscall;
use crate::wire::ctl_ext::FromHostExt;

pub use access::{Logging, is_store};
pub use syscalls::{Use, classify};

/// How often a process that would be faster at home asks to return.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);

/// Why a process returns home.
enum Return {
    Required(String),
    Preferred(String),
}

#[derive(Default)]
pub struct SharedMemory {
    /// The empty file behind the mappings that were made on this node.
    placeholder: Option<Backing>,
    is_committed: bool,
    /// Present from the first access.
    rate: Option<RateLimit>,
    /// The rate limit does not apply before this time.
    next_return: Option<Instant>,
    /// Protects the scratch space, which a vfork child shares with its parent.
    scratch: Arc<Mutex<()>>,
}

/// The forwarded address whose access has caused a signal-delivery stop, if any.
pub fn fault_address(current: &Current, signo: i32) -> Option<u64> {
    if signo != SIGBUS || current.forwarded_maps().is_empty() {
        return None;
    }
    let info = tracee::siginfo(current.tid().0).ok()?;
    let address = word64(&info, SI_ADDR);
    (word32(&info, SI_CODE) as i32 > 0 && current.forwarded_maps().contains(address))
        .then_some(address)
}

impl SharedMemory {
    pub fn on_fork(&self, is_vfork: bool) -> SharedMemory {
        SharedMemory {
            scratch: match is_vfork {
                true => Arc::clone(&self.scratch),
                false => Arc::default(),
            },
            ..SharedMemory::default()
        }
    }

    /// Handles a fault at a [`fault_address`]. Unless the access `may_proceed`, it faults again.
    pub fn on_fault(
        &mut self,
        current: &mut Current,
        access: (u64, Logging),
        may_proceed: bool,
        cpu: &CpuAccount,
    ) -> io::Result<()> {
        current.thread_mut().mark_stopped();
        let mut serve = || {
            let why = match may_proceed && !current.is_leaving() && !current.is_stopped() {
                true => self.access(current, access, cpu)?,
                false => None,
            };
            restore_signals(current)?;
            current.collect_signals()?;
            match why {
                Some(Return::Required(why)) => current.force_home(&why),
                Some(Return::Preferred(why)) => current.try_return(&why),
                None => current.resume(),
            }
        };
        let result = ignore_esrch(serve());
        current.unless_disconnected(result).map(drop)
    }

    /// Returns a reason if the process is to go home.
    fn access(
        &mut self,
        current: &mut Current,
        (address, logging): (u64, Logging),
        cpu: &CpuAccount,
    ) -> io::Result<Option<Return>> {
        self.commit(current)?;
        current.observe_outside()?;
        if self.rate.is_none() && log::log_enabled!(target: "mos::shm", log::Level::Debug) {
            let (pid, name) = (current.home_pid(), mapping::name(current, address)?);
            log::debug!(target: "mos::shm", "pid {pid} forwards accesses to {name}");
        }
        let (start, cpu_time) = (Instant::now(), || Duration::from_nanos(cpu.local_ns()));
        let limit = self
            .rate
            .get_or_insert_with(|| RateLimit::new(start, cpu_time()));
        let _scratch = lock(&self.scratch);
        let result = access::execute(current, address, logging);
        let kind = if result.is_ok() {
            Return::Preferred
        } else {
            Return::Required
        };
        let what = match result {
            Ok(bytes) => {
                current.load().count_syscalls(1);
                current.load().count_bytes(bytes as usize);
                match limit.record((start, Instant::now()), bytes, cpu_time) {
                    // A return would abort a migration in progress, and leave its request unanswered.
                    Some(rate)
                        if Feature::ShmRateLimit.is_enabled()
                            && self.next_return < Some(start)
                            && current.migration().is_idle() =>
                    {
                        self.next_return = Some(start + RETURN_INTERVAL);
                        format!("makes {rate} accesses/s to")
                    }
                    _ => return Ok(None),
                }
            }
            Err(AccessError::Unsupported(what)) => format!("uses {what} on"),
            Err(AccessError::Fault) => "faulted on".to_owned(),
            Err(AccessError::Io(error)) => return Err(error),
        };
        let why = format!("{what} shared memory {}", mapping::name(current, address)?);
        current.control().try_send(&FromHostExt::Hold);
        Ok(Some(kind(why)))
    }

    /// Serves a syscall that uses forwarded memory.
    pub fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        usage: Use,
    ) -> io::Result<Action> {
        self.commit(current)?;
        let what = match usage {
            Use::None | Use::Buffer => return Ok(forward::plan_syscall(current, call)),
            Use::Futex => return Ok(futex::forward(current, call)),
            Use::Mapping if call.nr == abi::SYS_SHMDT => return mapping::detach(current, call),
            Use::Mapping => match mapping::change(current, call)? {
                Some(action) => return Ok(action),
                None => "an unsupported syscall",
            },
            Use::Unsupported(what) => what,
        };
        if syscall::futex::operation(call.nr, &call.args).is_some() {
            current.control().try_send(&FromHostExt::Hold);
        }
        current.go_home(call, &format!("uses {what} on shared memory"))?;
        Ok(Action::Pending)
    }
}

/// For a fault or trap whose signal is blocked or ignored, the kernel has unblocked the signal and
/// reset its action.
fn restore_signals(current: &mut Current) -> io::Result<()> {
    let mask = current.thread().mask();
    let is_blocked = mask & abi::bit(SIGBUS) != 0;
    if is_blocked {
        tracee::set_sigmask(current.tid().0, mask)?;
    }
    for (signo, is_blocked) in [(SIGBUS, is_blocked), (SIGTRAP, false)] {
        let [handler, ..] = current.sigaction(signo);
        if handler == SIG_IGN || is_blocked && handler != SIG_DFL {
            signal::reinstall(current, signo)?;
        }
    }
    Ok(())
}
