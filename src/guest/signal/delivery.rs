//! Signal-delivery stops: signals from home, and the guest's own faults.

use std::io;

use crate::guest::control::cpu_limit;
use crate::guest::host::ignore_esrch;
use crate::guest::task::Current;
use crate::image::{Area, Kind};
use crate::migrate::deputy::SigInfo;
use crate::migrate::tracee;
use crate::sys::abi::{self, SI_ADDR, SI_CODE, SIG_DFL, SIG_IGN};
use crate::sys::mem::{word32, word64};
use crate::sys::process::SIGXCPU;

/// `is_spurious` says whether a memory fault occurred in mos's code, which the thread has since
/// left.
pub fn on_delivery_stop(
    current: &mut Current,
    signo: i32,
    is_spurious: impl FnOnce() -> bool,
) -> io::Result<()> {
    current.thread_mut().mark_stopped();
    current.thread_mut().record_restart()?;
    if current.on_rseq_watchpoint(signo)? {
        return Ok(());
    }
    if let Some(info) = current.thread_mut().take_pending(signo) {
        return deliver(current, signo, info);
    }
    let info = tracee::siginfo(current.tid().0)?;
    // It is a duplicate, was withdrawn, or is from another process on this node, as at shutdown.
    let is_stale = word32(&info, SI_CODE) as i32 <= 0;
    if is_stale || matches!(signo, abi::SIGSEGV | abi::SIGBUS) && is_spurious() {
        return current.cont(0);
    }
    if signo == SIGXCPU && cpu_limit::on_signal(&mut current.control()) {
        return current.cont(0);
    }
    on_fault(current, signo, info)
}

fn deliver(current: &mut Current, signo: i32, info: Box<SigInfo>) -> io::Result<()> {
    match current.sigaction(signo)[0] {
        SIG_IGN => current.cont(0),
        // The handler was reset after the signal was raised.
        SIG_DFL => {
            current.default_action(info)?;
            current.resume()
        }
        _ => {
            ignore_esrch(tracee::set_siginfo(current.tid().0, &info))?;
            current.record_overrun(&info);
            current.thread_mut().prepare_handler()?;
            current.record_handler(signo);
            current.cont(signo)
        }
    }
}

/// Runs the handler, or retries the instruction at home, where a core dump and wait status are
/// native.
fn on_fault(current: &mut Current, signo: i32, info: SigInfo) -> io::Result<()> {
    let is_caught = !matches!(current.sigaction(signo)[0], SIG_DFL | SIG_IGN)
        && current.thread().mask() & abi::bit(signo) == 0;
    let address = word64(&info, SI_ADDR);
    if signo == abi::SIGILL
        && let Some(why) = current.on_illegal_instruction(address)
    {
        return current.force_home(&why);
    }
    let is_vvar = |it: &Area| it.kind == Kind::Vvar && (it.start..it.end).contains(&address);
    let differs_at_home = match (signo, word32(&info, SI_CODE) as i32) {
        (abi::SIGSEGV, abi::SEGV_MAPERR) => is_readable_at_home(current, address)?,
        // A handler has returned into the original code of a copied vDSO.
        (abi::SIGSEGV, _) if current.program().areas.iter().any(is_vvar) => true,
        // The function would be restarted after each step.
        (abi::SIGTRAP, libc::TRAP_TRACE) if current.is_replaced_vdso(address) => {
            return current.cont(0);
        }
        // Another thread's access to forwarded memory may have reset the handler.
        (abi::SIGBUS, _) if !current.forwarded_maps().is_empty() => true,
        // A page of a mapped file could not be fetched.
        (abi::SIGBUS, abi::BUS_MCEERR_AR) => current.maps_file(address, 1)?,
        _ => false,
    };
    if is_caught && !differs_at_home {
        current.record_handler(signo);
        return current.cont(signo);
    }
    if signo == abi::SIGTRAP {
        current.thread_mut().add_pending(Box::new(info));
    }
    current.force_home("faulted; retrying the instruction at home")
}

/// A mapping at home may grow to the address. The probe reads it and then fails with `EINVAL`.
fn is_readable_at_home(current: &mut Current, address: u64) -> io::Result<bool> {
    const NO_RESOURCE: u64 = 1 << 20;
    let result = current.try_home(abi::SYS_SETRLIMIT, [NO_RESOURCE, address & !15])?;
    current.collect_signals()?;
    Ok(result == -i64::from(abi::EINVAL))
}
