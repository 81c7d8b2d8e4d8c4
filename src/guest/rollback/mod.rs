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
use crate::image::store::journal::IN_BURST;
use crate::migrate::deputy::access::Update;
use crate::migrate::deputy::listed::Given;
use crate::migrate::fault;
use crate::sys::ids::Fd;
use crate::sys::mem::word32;
use crate::sys::stub::stage::journal::JOURNALED;
use crate::sys::{abi, outage, procfs, socket, stub};
use crate::syscall::GuestMemory;
use crate::syscall::traces::{self, Trace};
use crate::wire::channel::{LISTED_LEN, UNDO_LEN, UNDO_LIST};
use crate::wire::ctl::FromHost;

/// One more entry terminates the list.
const MAX_ENTRIES: u64 = UNDO_LEN / LISTED_LEN as u64 - 1;
/// The stub can replay 32, and a few may arrive before the next syscall.
const MAX_SIGNALS: u32 = 24;
/// The fds among which the file cache opens files in advance.
const COVERED_FDS: u64 = 192;
const REASON: &str = "It cannot resume at home: ";
pub(crate) const REPLAY_FAILED: &str = "a repeated task has behaved differently";
const PATH_MAX: usize = 4096;

fn state(task: &mut Task) -> Option<&mut WayBack> {
    task.image_mut().journey.way_back.as_mut()
}

fn live_channel_fds(task: &Task) -> Vec<Fd> {
    let threads = task.threads().iter();
    let live = threads.filter(|thread| !matches!(thread.phase(), Phase::Exiting(_)));
    Vec::from_iter(live.map(|thread| thread.channel_fd()))
}

/// Shortens the network timeout, so that the guest stops before home resumes the process.
pub fn on_arrival(task: &Task) -> io::Result<()> {
    let mut threads = task.threads().iter().filter(|_| task.can_roll_back());
    threads.try_for_each(|thread| socket::end_sooner(&thread.deputy().end()))
}

/// Lets the channels of a process that will not be rolled back outlast a network outage. Home comes
/// first, so that it never gives up before this host does.
pub(crate) fn extend_timeouts(current: &mut Current) -> io::Result<()> {
    let fds = live_channel_fds(current);
    current.deputy().extend_timeouts(&fds)?;
    let mut ends = current.threads().iter().map(|thread| thread.deputy().end());
    ends.try_for_each(|end| outage::set_timeout(&end, config::outage::timeout()))
}

/// Without a journal: records how to undo a syscall, or commits if others could see it.
pub fn before_syscall(current: &mut Current, call: &Syscall) -> io::Result<()> {
    let applies = current.rolls_back_to_departure();
    let Some(state) = state(current).filter(|_| applies) else {
        return Ok(());
    };
    if state.signals > MAX_SIGNALS {
        commit(current, Some("it received too many signals"))
    } else if call.nr == abi::SYS_EXIT_GROUP {
        commit(current, None)
    } else if prepare_undo(current, call)? {
        Ok(())
    } else {
        commit(current, Some(&traces::told(call.nr, &call.args)))
    }
}

/// Declares an effect that cannot be undone, and that the gate has given a point if the process has a
/// journal. Returns whether it has committed instead.
pub fn before_final_effect(current: &mut Current, why: &str) -> io::Result<bool> {
    let commits = !current.has_journal();
    if commits {
        commit(current, Some(why))?;
    }
    Ok(commits)
}

/// Declares that the deputy's copy of the pages is lost, or about to be.
pub fn before_losing_home_copy(current: &mut Current) -> io::Result<()> {
    match current.has_journal() && !current.needs_home_copy() {
        true => Ok(()),
        false => commit(current, Some("the home node was low on memory")),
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
        // Closing the fd would release the record locks on its file.
        Trace::Descriptor(_) => {
            current.deputy().is_unlocked()? && is_invisible_open(current, call)?
        }
        Trace::Closed(fd) => state.opened.contains(&fd),
        Trace::End | Trace::Seen => false,
    })
}

/// Whether a recovery point should make room in the undo list or in the stub's signal queue.
pub fn is_nearly_full(task: &Task) -> bool {
    let state = task.image().journey.way_back.as_ref();
    state.is_some_and(|it| it.listed > MAX_ENTRIES / 2 || it.signals > MAX_SIGNALS / 2)
}

/// Whether a recovery would deliver signals again.
pub fn has_signals(task: &Task) -> bool {
    task.image()
        .journey
        .way_back
        .as_ref()
        .is_some_and(|it| it.signals > 0)
}

/// Lets the stubs of a committed process outlive their channels again, once there is a recovery point.
/// Returns false if they are of an earlier release.
pub fn prepare_stubs(current: &mut Current) -> io::Result<bool> {
    let bases = Vec::from_iter(current.threads().iter().map(|it| it.deputy().base));
    let (first, deputy) = (current.stub(), current.deputy());
    if deputy.write_journal(&[], 0)?.is_err() {
        return Ok(false);
    }
    for base in bases {
        if deputy.read_memory(base + stub::ROLLBACK, 8)? == [0; 8] {
            // It has no frame to roll back to.
            let commit = Update::replace(0, stub::COMMITTED.into());
            deputy
                .update(first + stub::DECIDED, 4, commit)?
                .map_err(|_| io::ErrorKind::InvalidData)?;
            deputy.write_memory(base + stub::ROLLBACK, &1u64.to_le_bytes())?;
        }
    }
    Ok(true)
}

/// Reverses [`extend_timeouts`] for a process that is protected again.
pub fn shorten_timeouts(current: &mut Current) -> io::Result<()> {
    on_arrival(current)?;
    let fds = live_channel_fds(current);
    current.deputy().shorten_timeouts(&fds)
}

/// Makes the process die with its channel until its next recovery point, but keeps the journal.
pub fn begin_gap(current: &mut Current) -> io::Result<()> {
    current.finish_writes()?;
    let (address, pid) = (current.stub() + stub::DECIDED, current.home().pid);
    let commit = Update::replace(JOURNALED.into(), stub::COMMITTED.into());
    let old = current.deputy().update(address, 4, commit)?;
    old.map_err(|_| io::ErrorKind::InvalidData)?;
    extend_timeouts(current)?;
    let why = IN_BURST.to_owned();
    current
        .control()
        .send(&FromHost::Seen { pid, why, bytes: 0 });
    Ok(())
}

/// Commits without any request of its own, for a process that exits.
pub fn commit_with_next_request(task: &mut Task) {
    task.image_mut().journey.way_back = None;
    task.set_journal(None);
}

/// Gives up the state at departure. `why` is shown if the process is lost later.
pub fn commit(current: &mut Current, why: Option<&str>) -> io::Result<()> {
    let was_protected = current.can_roll_back();
    commit_before_request(current, why)?;
    if was_protected {
        current.collect_signals()
    } else {
        Ok(())
    }
}

/// Like [`commit`], but signals stay with the deputy, where they interrupt the next request.
pub fn commit_before_request(current: &mut Current, why: Option<&str>) -> io::Result<()> {
    match current.is_replaying() {
        true => Err(abandon_replay(current, why.unwrap_or(REPLAY_FAILED))),
        false => end_protection(current, why),
    }
}

/// Keeps home from recovering the process again. Returns the error with which its host is to stop.
pub(crate) fn abandon_replay(current: &mut Current, why: &str) -> io::Error {
    let cause = io::Error::other(format!(
        "its recovery from an earlier loss has failed: {why}"
    ));
    // The current thread's deputy is idle, and the others follow its decision.
    end_protection(current, Some(why)).err().unwrap_or(cause)
}

/// The same if all deputies may be busy.
pub(crate) fn abandon_blocked_replay(task: &mut Task, why: &str) -> io::Error {
    match task.idle_thread() {
        Some(index) => abandon_replay(&mut task.current(index), why),
        // The next attempt may come further. Home gives up after a few.
        None => io::Error::other(why.to_owned()),
    }
}

fn end_protection(current: &mut Current, why: Option<&str>) -> io::Result<()> {
    if current.has_journal() {
        // A deferred write of any thread may rely on a recovery if it fails.
        current.finish_writes()?;
    }
    let Some(state) = current.image_mut().journey.way_back.take() else {
        current.set_journal(None);
        return current.deputy().commit();
    };
    let pid = current.home().pid;
    log::info!(
        "process {pid} can no longer be rolled back: {}",
        why.unwrap_or("it is exiting")
    );
    if let Some(why) = why {
        edit_loss_message(current, |text| {
            // Its protection may have ended before.
            let start = text.split(REASON).next().unwrap_or_default();
            format!("{start}{REASON}{why}\n")
        })?;
    }
    extend_timeouts(current)?;
    // The stub closes the journal.
    current.set_journal(None);
    current.deputy().commit()?;
    if state.listed > 0 {
        current.call_home(abi::SYS_MUNMAP, [current.stub() + UNDO_LIST, UNDO_LEN])?;
    }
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

/// Whether a recovery might move the offset of `fd`, as it would after a read through a duplicate.
pub(crate) fn may_restore_offset(current: &mut Current, fd: Fd) -> io::Result<bool> {
    let positions = state(current).map(|it| Vec::from_iter(it.positions.iter().copied()));
    let mut inode_of = |fd: Fd| -> io::Result<Option<u32>> {
        if current.fds().get(fd).inode.is_none() {
            current.identify(fd)?;
        }
        Ok(current.fds().get(fd).inode)
    };
    for restored in positions.into_iter().flatten() {
        let inodes = inode_of(fd)?.zip(inode_of(Fd(restored))?);
        if inodes.is_none_or(|(written, restored)| written == restored) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a recovery would close `fd`.
pub(crate) fn closes(task: &Task, fd: Fd) -> bool {
    let state = task.image().journey.way_back.as_ref();
    state.is_some_and(|it| it.opened.contains(&fd.0))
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

/// Makes the undo list close all low fds that are free now, so that an open needs no entry of its own.
pub fn cover_free_fds(current: &mut Current) -> io::Result<()> {
    let probe = |fd| batched(abi::SYS_FCNTL, [fd, abi::F_GETFD].map(Given::Word));
    let results = current
        .deputy()
        .list(&Vec::from_iter((0..COVERED_FDS).map(probe)))?;
    let mut free = Vec::new();
    for (fd, _) in (0..).zip(results).filter(|(_, (result, _))| *result < 0) {
        ranges::push(&mut free, (fd, fd + 1));
    }
    if ranges::total(&free) < COVERED_FDS / 3 {
        return Ok(());
    }
    let close = |&(start, end): &Range| (abi::SYS_CLOSE_RANGE, padded([start, end - 1]));
    let is_listed = add_undos(current, &Vec::from_iter(free.iter().map(close)))?;
    let Some(state) = state(current).filter(|_| is_listed) else {
        return Ok(());
    };
    state.opened.extend(
        free.into_iter()
            .flat_map(|(start, end)| start as i32..end as i32),
    );
    current.set_fds_covered();
    Ok(())
}

/// The ranges at home that the undo list unmaps.
#[derive(Default)]
pub struct NewMappings(Vec<Range>);

impl NewMappings {
    /// Call before mapping a file at home. That can be undone only where nothing was mapped.
    pub fn add(&mut self, current: &mut Current, start: u64, len: u64) -> io::Result<()> {
        if !current.rolls_back_to_departure() {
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
    let is_own = current.fstat(fd)?.is_ok_and(|stat| stat.is_plain())
        && (current.fds().get(fd).is_exclusive || current.deputy().has_alone(fd.0)?);
    if !is_own {
        return Ok(false);
    }
    let offset = current.try_home(abi::SYS_LSEEK, [fd.arg(), 0, abi::SEEK_CUR])?;
    current.collect_signals()?;
    Ok(offset >= 0 && restore_offset(current, fd, offset as u64)?)
}

/// Makes the undo list restore a file offset, unless it has an earlier one. Returns false if it is full.
pub fn restore_offset(current: &mut Current, fd: Fd, offset: u64) -> io::Result<bool> {
    match state(current) {
        Some(it) if it.opened.contains(&fd.0) || it.positions.contains(&fd.0) => return Ok(true),
        Some(it) => it.positions.push(fd.0),
        None => {}
    }
    add_undo(current, abi::SYS_LSEEK, padded([fd.arg(), offset]))
}

/// Opening a FIFO, a device or a path of the program interface can have side effects.
pub fn is_invisible_open(current: &mut Current, call: &Syscall) -> io::Result<bool> {
    let flags = call.args[path_index(call) + 1];
    if flags & (abi::O_TRUNC | libc::O_EXCL as u64) != 0 {
        return Ok(false);
    }
    let Ok(path) = current
        .memory()
        .read_cstr(call.args[path_index(call)], PATH_MAX)
    else {
        return Ok(true);
    };
    Ok(match stat_for_open(current, call, &path)? {
        Some(stat) if path == b"/dev/null\0" && !stat.is_pipe() => true,
        Some(stat) if flags & abi::O_ACCMODE != 0 => stat.is_regular(),
        Some(stat) => stat.is_plain(),
        None => flags & abi::O_CREAT == 0 && !path.starts_with(b"/proc/"),
    })
}

/// Whether the open can be repeated without harm, as long as the file has not been written.
pub fn is_repeatable_open(current: &mut Current, call: &Syscall) -> io::Result<bool> {
    let Ok(path) = current
        .memory()
        .read_cstr(call.args[path_index(call)], PATH_MAX)
    else {
        return Ok(true);
    };
    Ok(call.args[path_index(call) + 1] & libc::O_EXCL as u64 == 0
        && !stat_for_open(current, call, &path)?.is_some_and(|it| it.is_pipe()))
}

/// The flags follow the path.
fn path_index(call: &Syscall) -> usize {
    usize::from(call.nr == abi::SYS_OPENAT)
}

fn stat_for_open(
    current: &mut Current,
    call: &Syscall,
    path: &[u8],
) -> io::Result<Option<FileStat>> {
    let directory = match call.nr {
        abi::SYS_OPENAT => call.args[0],
        _ => abi::AT_FDCWD as u64,
    };
    let args = [
        Given::Word(directory),
        Given::Text(path),
        Given::Room(FileStat::LEN),
    ];
    let results = current
        .deputy()
        .list(&[batched(abi::SYS_NEWFSTATAT, args)])?;
    if !current.has_journal() {
        // Otherwise the request follows at once, and any signal interrupts it.
        current.collect_signals()?;
    }
    let found = results.first().filter(|(result, _)| *result >= 0);
    Ok(found.map(|(_, stat)| FileStat::parse(stat)))
}

/// Returns false if the list is full.
fn add_undo(current: &mut Current, nr: u64, args: [u64; 6]) -> io::Result<bool> {
    add_undos(current, &[(nr, args)])
}

fn add_undos(current: &mut Current, calls: &[(u64, [u64; 6])]) -> io::Result<bool> {
    let count = calls.len() as u64;
    let Some(state) = state(current).filter(|state| state.listed + count <= MAX_ENTRIES) else {
        return Ok(false);
    };
    let index = state.listed;
    state.listed += count;
    let mut entries = Vec::new();
    for (nr, args) in calls {
        entries.extend(
            [nr].into_iter()
                .chain(args)
                .flat_map(|word| word.to_le_bytes()),
        );
        entries.resize(entries.len().next_multiple_of(LISTED_LEN), 0);
    }
    let (base, deputy) = (current.stub(), current.deputy());
    let address = base + UNDO_LIST + index * LISTED_LEN as u64;
    // One word, which is written last, makes the entries valid.
    if index == 0 {
        let prot = abi::PROT_READ | abi::PROT_WRITE;
        let flags = abi::MAP_PRIVATE | abi::MAP_ANONYMOUS | abi::MAP_FIXED;
        deputy.call(abi::SYS_MMAP, [address, UNDO_LEN, prot, flags, u64::MAX, 0])?;
        fault::point(fault::UNDO_LIST_POINT)?;
        // Every unused entry is a terminator.
        entries.resize(UNDO_LEN as usize, 0xff);
        deputy.write_memory(address, &entries)?;
        deputy.write_memory(base + stub::UNDO, &address.to_le_bytes())?;
    } else {
        deputy.write_memory(address + 8, &entries[8..])?;
        deputy.write_memory(address, &entries[..8])?;
    }
    Ok(true)
}
