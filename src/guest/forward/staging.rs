//! The buffer at home for transfers that do not fit in the stub.

use std::io;

use crate::guest::forward::to_home;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, Progress};
use crate::sys::abi;
use crate::sys::pagemap::PAGE;
use crate::syscall::{HostCall, Plan};
use crate::wire::channel::{BIG, BIG_AREAS, BIG_SIZE, STUB_SIZE, THREADS};

/// Maps at least `len` bytes followed by a guard page, and plans the syscall again.
pub fn grow_staging(
    current: &mut Current,
    call: &Syscall,
    len: u64,
    progress: Progress,
) -> io::Result<Action> {
    Ok(match map(current, len.next_multiple_of(PAGE))? {
        true if call.is_exec() => Action::execute(Plan::Host(HostCall::Exec)),
        true => to_home(current, call, progress),
        false if progress.done > 0 => Action::Reply(progress.done as i64),
        // The process's limits may not allow a buffer that it would not need natively.
        false => Action::GoHome("transfers more data than its home node can buffer"),
    })
}

/// The address of a buffer of at least `len` bytes, if home can map one.
pub fn staging_area(current: &mut Current, len: u64) -> io::Result<Option<u64>> {
    if !has_staging(current, len) {
        map(current, len.next_multiple_of(PAGE))?;
    }
    Ok(current
        .thread_mut()
        .staging()
        .area
        .map(|(address, _)| address))
}

/// Whether [`extend_staging`] is certain to succeed.
pub(crate) fn has_staging(current: &mut Current, len: u64) -> bool {
    let staging = current.thread_mut().staging();
    !staging.is_pinned && staging.area.is_some_and(|(_, size)| size >= len)
}

/// Like [`staging_area`], while a request is planned: the buffer that it may use stays where it is.
pub(crate) fn extend_staging(current: &mut Current, len: u64) -> io::Result<Option<u64>> {
    let slot = reserved_slot(current.stub(), current.deputy().base);
    let staging = *current.thread_mut().staging();
    let Some((address, size)) = staging.area else {
        return staging_area(current, len);
    };
    if staging.is_pinned || size < len && slot != Some(address) {
        return Ok(None);
    }
    if size >= len || map(current, len)? {
        return Ok(Some(address));
    }
    match map(current, size)? {
        true => Ok(None),
        false => Err(io::ErrorKind::OutOfMemory.into()),
    }
}

fn map(current: &mut Current, len: u64) -> io::Result<bool> {
    let slot = reserved_slot(current.stub(), current.deputy().base).filter(|_| len < BIG_SIZE);
    // Pinned pages stay valid for the kernel after they are unmapped.
    if let Some((address, old_len)) = std::mem::take(current.thread_mut().staging()).area
        && slot != Some(address)
    {
        current.try_home(abi::SYS_MUNMAP, [address, old_len + PAGE])?;
    }
    let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE;
    let (hint, total, flags) = match slot {
        Some(slot) => {
            // An earlier host may have left a larger buffer.
            current.try_home(abi::SYS_MUNMAP, [slot, BIG_SIZE])?;
            (slot, len, flags | abi::MAP_FIXED)
        }
        None => (0, len + PAGE, flags),
    };
    let args = [
        hint,
        total,
        abi::PROT_READ | abi::PROT_WRITE,
        flags,
        u64::MAX,
    ];
    let Ok(address) = u64::try_from(current.try_home(abi::SYS_MMAP, args)?) else {
        return Ok(false);
    };
    if total > len {
        current.call_home(abi::SYS_MPROTECT, [address + len, PAGE])?;
    }
    current.thread_mut().staging().area = Some((address, len));
    Ok(true)
}

/// The address set aside for the thread with this stub, which no guest mapping can collide with.
fn reserved_slot(first_stub: u64, stub: u64) -> Option<u64> {
    let index = match stub - first_stub {
        0 => 0,
        offset => (offset - THREADS) / STUB_SIZE + 1,
    };
    (index < BIG_AREAS).then(|| first_stub + BIG + index * BIG_SIZE)
}
