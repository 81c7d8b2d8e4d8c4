//! Rollback state of a guest that is to survive the loss of its node (`mosrun --survive`).
//!
//! Home keeps the process as it was at departure, and can resume it as long as nobody can have seen
//! what the guest has done since. Changes at home are recorded in an undo list that the stub
//! executes.
//!
//! Each recovery point replaces the departure and empties the list. Without a journal, as with a home
//! node of an earlier release, the first visible effect ends the protection.
//!
//! The state is `WayBack` in the image, and migrates with it.

use std::io;
use std::net::Ipv4Addr;

use crate::config;
use crate::guest::host::Syscall;
use crate::guest::task::{Current, FileStat, Phase, Task, batched, padded};
use crate::image::format::areas::TASK_END;
use crate::image::format::ranges::{self, Range};
use crate::image::format::rollback::WayBack;
use crate::migrate::deputy::access::Update;
use crate::migrate::deputy::listed::Given;
use crate::sys::ids::Fd;
use crate::sys::mem::word32;
use crate::sys::stub::stage::journal;
use crate::sys::{abi, outage, procfs, socket, stub};
use crate::syscall::GuestMemory;
use crate::syscall::traces::{self, Trace};
use crate::wire::channel::{LISTED_LEN, UNDO_LEN, UNDO_LIST};
use crate::wire::ctl::FromHost;

/// One more entry terminates the list.
const MAX_ENTRIES: u64 = UNDO_LEN / LISTED_LEN as u64 - 1;
/// The stub can replay 32, and a few may arrive before the next syscall.
const MAX_SIGNALS: u32 = 24;
const PATH_MAX: usize = 4096;

fn state(task: &mut Task) -> Option<&mut WayBack> {
    task.image_mut().journey.way_back.as_mut()
}

/// Shortens the network timeout, so that the guest stops before home resumes the process.
pub fn on_arrival(task: &Task) -> io::Result<()> {
    let mut threads = task.threads().iter().filter(|_| task.can_roll_back());
    threads.try_for_each(|thread| socket::end_sooner(&thread.deputy().end()))
}

/// Lets the channels of a process that will not be rolled back outlast a network outage. Home comes
/// first, so that it never gives up before this host does.
pub(crate) fn extend_timeouts(current: &mut Current) -> io::Result<()> {
    let threads = current.threads().iter();
    let live = threads.filter(|thread| !matches!(thread.phase(), Phase::Exiting(_)));
    for fd in Vec::from_iter(live.map(|thread| thread.channel_fd())) {
        current.deputy().extend_timeout(fd.arg())?;
    }
    let mut ends = current.threads().iter().map(|thread| thread.deputy().end());
    ends.try_for_each(|end| outage::set_timeout(&end, config::outage::timeout()))
}

/// Without a journal: records how to undo a syscall, or commits if others could see it.
pub fn before_syscall(current: &mut Current, call: &Syscall) -> io::Result<()> {
    let has_journal = current.has_journal();
    let Some(state) = state(current) else {
        return Ok(());
    };
    if has_journal {
        Ok(())
    } else if state.signals > MAX_SIGNALS {
        commit(current, Some("it received too many signals"))
    } else if call.nr == abi::SYS_EXIT_GROUP {
        commit(current, None)
    } else if prepare_undo(current, call)? {
        Ok(())
    } else {
        commit(current, Some(&traces::told(call.nr, &call.args)))
    }
}

/// Returns false if the syscall cannot be undone.
pub fn prepare_undo(current: &mut Current, call: &Syscall) -> io::Result<bool> {
    let Some(state) = state(current) else {
        return Ok(false);
    };
    Ok(match traces::trace(call.nr, &call.args) {
        Trace::Nothing => true,
        Trace::Position(fd) => {
            state.opened.contains(&fd)
                || state.positions.contains(&fd)
                || save_offset(current, Fd(fd))?
        }
        Trace::Descriptor(path_arg) => is_invisible_open(current, call, path_arg)?,
        Trace::Closed(fd) => state.opened.contains(&fd),
        Trace::End | Trace::Seen => false,
    })
}

/// Whether a recovery point should make room in the undo list or in the stub's signal queue.
pub fn is_nearly_full(task: &Task) -> bool {
    let state = task.image().journey.way_back.as_ref();
    state.is_some_and(|it| it.listed > MAX_ENTRIES / 2 || it.signals > MAX_SIGNALS / 2)
}

pub fn on_point(task: &mut Task) {
    task.image_mut().journey.way_back = Some(WayBack::default());
}

fn close_journal(current: &mut Current) -> io::Result<()> {
    let Some(fd) = current.take_journal() else {
        return Ok(());
    };
    let (base, deputy) = (current.stub(), current.deputy());
    let update = Update::replace(journal::JOURNALED.into(), stub::COMMITTED.into());
    deputy
        .update(base + stub::DECIDED, 4, update)?
        .map_err(|_| io::ErrorKind::InvalidData)?;
    deputy.write_memory(base + journal::FD, &[0; 8])?;
    current.close_at_home(fd)
}

/// Gives up the state at departure. `why` is shown if the process is lost later.
pub fn commit(current: &mut Current, why: Option<&str>) -> io::Result<()> {
    let Some(state) = current.image_mut().journey.way_back.take() else {
        return current.deputy().commit();
    };
    let pid = current.home().pid;
    log::info!(
        "process {pid} can no longer be rolled back: {}",
        why.unwrap_or("it is exiting")
    );
    if let Some(why) = why {
        edit_loss_message(current, |text| {
            format!("{text}It cannot resume at home: {why}\n")
        })?;
    }
    extend_timeouts(current)?;
    close_journal(current)?;
    current.deputy().commit()?;
    if state.listed > 0 {
        current.call_home(abi::SYS_MUNMAP, [current.stub() + UNDO_LIST, UNDO_LEN])?;
    }
    current.collect_signals()?;
    let why = why.unwrap_or_default().to_owned();
    let bytes = procfs::status(current.live_tid().0).map_or(0, |status| status.vm_rss_bytes);
    current.control().send(&FromHost::Seen { pid, why, bytes });
    Ok(())
}

/// Replaces the previous node's address, which ends the first line of the message for a lost process.
pub(crate) fn on_onward_migration(current: &mut Current) -> io::Result<()> {
    let node = current.host().node().to_string();
    edit_loss_message(current, |text| {
        let previous = text
            .split_whitespace()
            .find(|word| word.parse::<Ipv4Addr>().is_ok());
        previous.map_or_else(|| text.to_owned(), |word| text.replacen(word, &node, 1))
    })
}

fn edit_loss_message(current: &mut Current, edit: impl FnOnce(&str) -> String) -> io::Result<()> {
    let (offset, capacity) = stub::LOST;
    let (base, deputy) = (current.stub(), current.deputy());
    let len = word32(&deputy.read_memory(base + stub::LOST_LEN, 4)?, 0);
    let text = deputy.read_memory(base + offset, u64::from(len).min(capacity as u64))?;
    let mut text = edit(&String::from_utf8_lossy(&text)).into_bytes();
    text.truncate(capacity);
    deputy.write_memory(base + offset, &text)?;
    deputy.write_memory(base + stub::LOST_LEN, &(text.len() as u32).to_le_bytes())
}

pub fn after_open(current: &mut Current, fd: Fd) -> io::Result<()> {
    match state(current) {
        Some(state) if !state.opened.contains(&fd.0) => state.opened.push(fd.0),
        _ => return Ok(()),
    }
    match add_undo(current, abi::SYS_CLOSE, padded([fd.arg()]))? {
        true => Ok(()),
        false => commit(current, Some("too many open files")),
    }
}

/// The ranges at home that the undo list unmaps.
#[derive(Default)]
pub struct NewMappings(Vec<Range>);

impl NewMappings {
    /// Call before mapping a file at home. That can be undone only where nothing was mapped.
    pub fn add(&mut self, current: &mut Current, start: u64, len: u64) -> io::Result<()> {
        if !current.can_roll_back() || current.has_journal() {
            return Ok(());
        }
        let end = start
            .saturating_add(len)
            .min(TASK_END)
            .next_multiple_of(abi::PAGE)
            .max(start);
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED_NOREPLACE;
        for (start, end) in ranges::minus(&[(start, end)], &self.0) {
            let args = [start, end - start, abi::PROT_NONE, flags, u64::MAX, 0];
            if current.try_home(abi::SYS_MMAP, args)? < 0 {
                return commit(current, Some("it mapped a file over existing memory"));
            }
            if !add_undo(current, abi::SYS_MUNMAP, args)? {
                return commit(current, Some("it mapped too many files"));
            }
            self.0 = ranges::union(&self.0, &[(start, end)]);
        }
        Ok(())
    }
}

/// Returns false if the fd has no file offset, or shares it.
fn save_offset(current: &mut Current, fd: Fd) -> io::Result<bool> {
    if !current.fstat(fd)?.is_ok_and(|stat| stat.is_plain()) || !current.deputy().has_alone(fd.0)? {
        return Ok(false);
    }
    let offset = current.try_home(abi::SYS_LSEEK, [fd.arg(), 0, abi::SEEK_CUR])?;
    current.collect_signals()?;
    let (Ok(offset), Some(state)) = (u64::try_from(offset), state(current)) else {
        return Ok(false);
    };
    state.positions.push(fd.0);
    add_undo(current, abi::SYS_LSEEK, padded([fd.arg(), offset]))
}

/// Opening a FIFO, a device or a path of the program interface can have side effects.
fn is_invisible_open(current: &mut Current, call: &Syscall, path_arg: usize) -> io::Result<bool> {
    let Ok(path) = current.memory().read_cstr(call.args[path_arg], PATH_MAX) else {
        return Ok(true);
    };
    let directory = if path_arg == 0 {
        abi::AT_FDCWD as u64
    } else {
        call.args[0]
    };
    let stat = batched(
        abi::SYS_NEWFSTATAT,
        [
            Given::Word(directory),
            Given::Text(&path),
            Given::Room(FileStat::LEN),
        ],
    );
    let results = current.deputy().list(&[stat])?;
    current.collect_signals()?;
    Ok(results.first().is_some_and(|(result, stat)| match result {
        0.. => FileStat::parse(stat).is_plain(),
        _ => !path.starts_with(b"/proc/"),
    }))
}

/// Returns false if the list is full.
fn add_undo(current: &mut Current, nr: u64, args: [u64; 6]) -> io::Result<bool> {
    let Some(state) = state(current).filter(|state| state.listed < MAX_ENTRIES) else {
        return Ok(false);
    };
    let index = state.listed;
    state.listed += 1;
    let (base, deputy) = (current.stub(), current.deputy());
    let list = base + UNDO_LIST;
    if index == 0 {
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED;
        deputy.call(abi::SYS_MMAP, [list, UNDO_LEN, prot, flags, u64::MAX, 0])?;
        // Every unused entry is a terminator.
        deputy.write_memory(list, &[0xff; UNDO_LEN as usize])?;
        deputy.write_memory(base + stub::UNDO, &list.to_le_bytes())?;
    }
    // The syscall number is written last, so that the list is always valid.
    let entry = list + index * LISTED_LEN as u64;
    deputy.write_memory(entry + 8, &args.map(u64::to_le_bytes).concat())?;
    deputy.write_memory(entry, &nr.to_le_bytes())?;
    Ok(true)
}
