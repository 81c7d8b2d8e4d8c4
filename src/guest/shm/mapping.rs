//! Creates, changes and removes forwarded mappings, always at home first.

use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

use crate::config::Feature;
use crate::guest::host::{Syscall, filter};
use crate::guest::mm::{FileAtHome, Memory, free_range, mapped_fd};
use crate::guest::rollback;
use crate::guest::shm::SharedMemory;
use crate::guest::task::{Action, Current, batched, padded};
use crate::image::capture::forwarded;
use crate::image::format::areas;
use crate::image::format::calls::Calls;
use crate::migrate::deputy::listed::Given;
use crate::sys::abi::{self, PAGE};
use crate::sys::backing::Backing;
use crate::sys::ipc;
use crate::sys::mem::word64;
use crate::syscall::strict;

/// The flags of `mmap` that do not restrict the address or the kind of memory.
const PLAIN_FLAGS: u64 =
    abi::MAP_TYPE | abi::MAP_ANONYMOUS | abi::MAP_NORESERVE | abi::MAP_POPULATE;
const READ_WRITE: u64 = abi::PROT_READ | abi::PROT_WRITE;
/// Advice that sets no flag on a mapping: `MADV_WILLNEED`, `DONTNEED`, `REMOVE`, `COLD`, `PAGEOUT`,
/// `POPULATE_READ` and `POPULATE_WRITE`.
const TRANSIENT_ADVICE: [u64; 7] = [3, 4, 9, 20, 21, 22, 23];
/// How many mappings one request looks for at home.
const BATCH: usize = 256;

impl SharedMemory {
    /// Serves a shared `mmap` or a `shmat`. Returns `None` for any other syscall, and for a mapping
    /// that cannot be forwarded.
    pub fn map(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        mm: &mut Memory,
    ) -> io::Result<Option<Action>> {
        let is_shared = call.nr == abi::SYS_SHMAT
            || call.nr == abi::SYS_MMAP && call.args[3] & abi::MAP_SHARED != 0;
        if !is_shared || !Feature::RemoteShm.is_enabled() || current.is_vfork_child() {
            return Ok(None);
        }
        // Under `mosrun -e`, `-w` or `-u`, the warden decides.
        if u32::from(current.image().seat.unsupported) != strict::DONE_AT_HOME {
            return Ok(None);
        }
        if let Some(copy) = current.migration().pre_copy()
            && current.is_return_home(copy.request.to)
        {
            return Ok(None);
        }
        let Some((len, prot)) = size_and_protection(current, call)? else {
            return Ok(None);
        };
        let mut inode = 0;
        if call.nr == abi::SYS_MMAP && call.args[3] & abi::MAP_ANONYMOUS == 0 {
            // A copy of the same file would not show the writes.
            let fd = mapped_fd(call);
            match current.fstat(fd)? {
                Ok(stat) if !FileAtHome::Open(fd).may_be_copied(current, stat, mm)? => {
                    inode = stat.inode
                }
                _ => return Ok(None),
            }
        }
        let Some(range) = free_range(current, len)? else {
            return Ok(None);
        };
        if current.forwarded_maps().is_empty() && !current.deputy().can_access()? {
            return Ok(None);
        }
        self.commit(current)?;
        mm.unstash(current)?;
        let [id, _, third, flags, fd, offset] = call.args;
        let args = match call.nr {
            abi::SYS_SHMAT => padded([id, range.start, third | ipc::SHM_REMAP]),
            _ => [range.start, len, prot, flags | abi::MAP_FIXED, fd, offset],
        };
        if let errno @ ..0 = current.try_home(call.nr, args)? {
            return Ok(Some(Action::Reply(errno)));
        }
        self.map_placeholder(current, call, mm, range, prot, forwarded::offset_of(inode))
            .map(Some)
    }

    fn map_placeholder(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        mm: &mut Memory,
        range: Range<u64>,
        prot: u64,
        offset: u64,
    ) -> io::Result<Action> {
        let file = match &self.placeholder {
            Some(file) => file,
            None => {
                let file = Backing::new()?;
                file.seal(true)?;
                mm.add_placeholder(file.inode()?);
                self.placeholder.insert(file)
            }
        };
        let fd = current.add_fd(call, file.as_fd())?.arg();
        if !current.stop_in(call)? {
            return Ok(Action::Pending);
        }
        let (start, len) = (range.start, range.end - range.start);
        let flags = abi::MAP_SHARED | abi::MAP_FIXED_NOREPLACE;
        let args = [start, len, prot, flags, fd, offset];
        let result = current.inject(abi::SYS_MMAP, args);
        current.inject(abi::SYS_CLOSE, [fd])?;
        if result.is_err() {
            current.try_home(abi::SYS_MUNMAP, [start, len])?;
            return Ok(Action::Resume(-i64::from(abi::ENOMEM)));
        }
        current.forwarded_maps_mut().add(range, prot, offset);
        Ok(Action::Resume(start as i64))
    }

    /// Others can see what the guest does from now on, so it can no longer be rolled back.
    pub(super) fn commit(&mut self, current: &mut Current) -> io::Result<()> {
        if !self.is_committed {
            self.is_committed = rollback::before_final_effect(current, "it used shared memory")?;
        }
        Ok(())
    }
}

/// Returns `None` unless the new mapping is ordinary memory at an address of the kernel's choice.
fn size_and_protection(current: &mut Current, call: &Syscall) -> io::Result<Option<(u64, u64)>> {
    if call.nr == abi::SYS_SHMAT {
        let [id, address, flags, ..] = call.args;
        let prot = match (address, flags as u32 as u64) {
            (0, 0) => READ_WRITE,
            (0, ipc::SHM_RDONLY) => abi::PROT_READ,
            _ => return Ok(None),
        };
        let (args, deputy) = (padded([id, ipc::SHM_STATUS]), current.deputy());
        let (result, status) = deputy.call_out(abi::SYS_SHMCTL, args, 2, ipc::SHMID_DS_LEN)?;
        return Ok((result == 0).then(|| (word64(&status, ipc::SHM_SEGSZ), prot)));
    }
    let [hint, len, prot, flags, fd, _] = call.args;
    let is_plain = hint == 0
        && flags & !PLAIN_FLAGS == 0
        && prot & !READ_WRITE == 0
        && (flags & abi::MAP_ANONYMOUS != 0
            || !current.fds().shared_memory().contains(fd as i32)
                && forwarded::is_memory(&current.deputy().file_behind(fd as i32)?));
    Ok(is_plain.then_some((len, prot)))
}

/// Serves a syscall on a range that includes forwarded memory. Returns `None` if it must be made at
/// home.
pub fn change(current: &mut Current, call: &Syscall) -> io::Result<Option<Action>> {
    let [start, len, third, ..] = call.args;
    let is_covered = current.forwarded_maps().covers(start, len);
    let Some(len) = len
        .checked_next_multiple_of(PAGE)
        .filter(|len| *len < areas::TASK_END)
    else {
        return Ok(None);
    };
    let parts = current.forwarded_maps().within(start, len);
    Ok(Some(match call.nr {
        abi::SYS_MUNMAP if !start.is_multiple_of(PAGE) => Action::Native,
        // Other parts of the range may need care too.
        _ if !is_covered => return Ok(None),
        abi::SYS_MPROTECT if third & !READ_WRITE != 0 => return Ok(None),
        abi::SYS_MUNMAP | abi::SYS_MPROTECT => match current.try_home(call.nr, call.args)? {
            0 => {
                let prot = (call.nr == abi::SYS_MPROTECT).then_some(third);
                for part in parts {
                    current.forwarded_maps_mut().set(part.range, prot);
                }
                Action::Native
            }
            // It may have changed some of the mappings.
            _ if parts.len() > 1 => return Ok(None),
            errno => Action::Reply(errno),
        },
        abi::SYS_MADVISE if !TRANSIENT_ADVICE.contains(&third) => {
            return Ok(filter::allows(call).then_some(Action::Native));
        }
        _ => Action::Reply(current.try_home(call.nr, call.args)?),
    }))
}

/// `shmdt`. Only the home kernel knows which mappings belong to the segment.
pub fn detach(current: &mut Current, call: &Syscall) -> io::Result<Action> {
    if let errno @ ..0 = current.try_home(call.nr, call.args)? {
        return Ok(Action::Reply(errno));
    }
    if !current.stop_in(call)? {
        return Ok(Action::Pending);
    }
    let candidates = current.forwarded_maps().within(call.args[0], u64::MAX);
    for batch in candidates.chunks(BATCH) {
        let probes = Vec::from_iter(
            batch
                .iter()
                .map(|it| batched(abi::SYS_MSYNC, [it.range.start, PAGE].map(Given::Word))),
        );
        for (mapping, (result, _)) in batch.iter().zip(current.deputy().list(&probes)?) {
            if result == -i64::from(abi::ENOMEM) {
                let Range { start, end } = mapping.range;
                current.inject(abi::SYS_MUNMAP, [start, end - start])?;
                current.forwarded_maps_mut().set(start..end, None);
            }
        }
    }
    Ok(Action::Resume(0))
}

/// Names the mapping at an address for the user.
pub fn name(current: &mut Current, address: u64) -> io::Result<String> {
    let mapping = current.forwarded_maps().at(address);
    let Range { start, end } = mapping.map_or(address..address, |it| it.range.clone());
    let link = format!("/proc/self/map_files/{start:x}-{end:x}");
    let path = current.deputy().read_link(&link)?;
    Ok(match path.is_empty() {
        true => format!("at {start:#x}"),
        false => path,
    })
}
