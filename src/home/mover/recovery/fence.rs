//! Cuts all deputies of a process off from their host, and takes them over.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use crate::home::mover::inject::stubs;
use crate::image::format::areas;
use crate::migrate::deputy::Deputy;
use crate::sys::errno::gone;
use crate::sys::ptrace::Running;
use crate::sys::stub::stage::journal::{FD, PEER, WAITER};
use crate::sys::stub::{self, Snapshot};
use crate::sys::{mem, nameless, procfs, tracked};
use crate::wire::channel::STUB_SIZE;

const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Returns the first stub and the locked journal, unless the process no longer waits for a mover. That
/// of a killed warden may have served it.
pub(super) fn claim(pid: i32) -> io::Result<Option<(u64, File)>> {
    let Some(first) = stubs::deputy(pid)? else {
        return Ok(None);
    };
    let fd @ 1.. = mem::read_word(pid, first + FD)? else {
        return Ok(None);
    };
    let journal = File::from(tracked::copy_of_descriptor(pid, fd as i32)?);
    if let Err(error) = nameless::have(&journal) {
        log::debug!("cannot lock the journal of process {pid}: {error}");
    }
    let is_waiting = |base| mem::read_word(pid, base + PEER).is_ok_and(|peer| peer != 0);
    Ok(stubs::all(first, &areas::areas(pid)?)
        .any(is_waiting)
        .then_some((first, journal)))
}

/// Returns the deputies by tid. No request of the host runs afterwards.
pub(super) fn take_deputies(pid: i32, first: u64) -> io::Result<HashMap<i32, Deputy>> {
    let mut delay = MIN_DELAY;
    let waiting = loop {
        let mut waiting = HashMap::new();
        for base in stubs::all(first, &areas::areas(pid)?) {
            if mem::read_word(pid, base + PEER)? != 0 {
                waiting.insert(mem::read_word(pid, base + WAITER)? as i32, base);
            }
        }
        let mut busy = procfs::threads(pid)?;
        busy.retain(|tid| {
            !waiting.contains_key(tid) && procfs::thread_stat(*tid).is_ok_and(|it| it.state != b'Z')
        });
        if busy.is_empty() {
            break waiting;
        }
        for tid in busy {
            if let Err(error) = disconnect(pid, tid) {
                log::debug!("cannot disconnect thread {tid} yet: {error}");
            }
        }
        std::thread::sleep(delay);
        delay = (delay * 2).min(MAX_DELAY);
    };
    let take = |(tid, base)| Ok((tid, take(pid, base)?));
    let deputies = waiting.into_iter().map(take).collect::<io::Result<_>>()?;
    mem::write_all(pid, first + stub::HANDED, &[0; 4])?;
    Ok(deputies)
}

/// Shuts a thread's channel down, and interrupts its syscall.
fn disconnect(pid: i32, tid: i32) -> io::Result<()> {
    let thread = Running::seize(tid, 0)?
        .stop_past_signals()?
        .ok_or_else(gone)?;
    let mut regs = thread.regs()?;
    let base = regs.rsp & !(STUB_SIZE - 1);
    if mem::read_word(pid, base + WAITER)? == 0 {
        shut_down_channel(pid, base)?;
        if let Some(changed) = stub::after_interrupt(regs.rip, regs.rax, regs.orig_rax, base) {
            (regs.rax, regs.orig_rax) = changed;
            thread.set_regs(&regs)?;
        }
    }
    thread.detach(0)
}

/// Fails only if the stub at `base` cannot be read.
pub(super) fn shut_down_channel(pid: i32, base: u64) -> io::Result<()> {
    let channel = tracked::copy_of_descriptor(pid, Snapshot::read(pid, base)?.channel());
    // It may have been reset, or closed by a thread that is exiting.
    let _ = channel.and_then(|fd| TcpStream::from(fd).shutdown(Shutdown::Both));
    Ok(())
}

/// Afterwards, the thread asks for another mover if this one dies.
fn take(pid: i32, base: u64) -> io::Result<Deputy> {
    let peer = mem::read_word(pid, base + PEER)? - 1;
    let channel = tracked::copy_of_descriptor(pid, peer as i32)?;
    let mut deputy = Deputy::new(channel, base, Snapshot::read(pid, base)?.channel());
    deputy.close_recorded(peer, WAITER, PEER + 8 - WAITER)?;
    Ok(deputy)
}
