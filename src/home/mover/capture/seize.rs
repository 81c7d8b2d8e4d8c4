//! Getting into a running process: stop it by ptrace, put the stub in, let go. From then on everything is asked over the channel.
//!
//! The mover may be killed between any two of these steps: the kernel then lets the process run with what it has. So each change of
//! registers leads to code that comes to a good end without us: an errand that makes calls and goes on as before, or the stub, which
//! rolls back by itself.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use crate::home::mover::capture::paused::Paused;
use crate::home::mover::capture::stop::{self, GoesOn};
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::home::mover::interrupted::begun::Begun;
use crate::home::mover::interrupted::{lasting, rollback, times, transfers, transfers_back, waits};
use crate::image::capture::{self, check};
use crate::image::format::areas;
use crate::image::format::error::InvalidImage;
use crate::image::{Area, Thread};
use crate::migrate::deputy::Deputy;
use crate::migrate::fault;
use crate::migrate::tracee;
use crate::sys::process::random;
use crate::sys::socket::{AbstractListener, peer_pid};
use crate::sys::stub;
use crate::sys::{mem, procfs, tracked};
use crate::syscall::{Fds, Resume};
use crate::wire::channel::{DATA, FRAME, FRAME_SIZE, stub_of};
use crate::wire::refusal::Refusal;

/// An alternate stack that `rt_sigreturn` finds invalid and therefore ignores: the process keeps the one that it has, which cannot be
/// read from outside.
const KEEP_ALTSTACK: (u64, i32, u64) = (0, 7, 0);

/// One thread of a process that stands in its stub and serves the mover.
pub struct HeldThread {
    pub deputy: Deputy,
    pub thread: Thread,
}

/// A process all of whose threads do. The first is the one whose stub has the process's signal handler.
pub struct Held {
    pub threads: Vec<HeldThread>,
    pub areas: Vec<Area>,
}

/// Stops `pid`, puts the stubs in and connects them; `tids` are the threads that are stopped already, and stay so if this fails. All others
/// run on then. `begun`: what is known of a stop before.
pub fn seize(
    pid: i32,
    tids: Vec<i32>,
    filters: u32,
    warden: &mut UnixStream,
    lost: &str,
    begun: Begun,
) -> Result<Held, Refusal> {
    seize_as(pid, tids, filters, warden, lost, begun, GoesOn::Itself)
}

/// The same for a process that may go on as another one.
pub fn seize_as(
    pid: i32,
    mut tids: Vec<i32>,
    filters: u32,
    warden: &mut UnixStream,
    lost: &str,
    mut begun: Begun,
    goes_on: GoesOn,
) -> Result<Held, Refusal> {
    fault::point("source.stop")?;
    let given = tids.len();
    let may_not = match goes_on {
        GoesOn::Together => check::why_not_together,
        // Only a program that has not begun yet is stopped already.
        _ if given > 0 => check::why_not_alone,
        _ => check::why_not,
    };
    let mut is_eligible = false;
    let entered = stop::stop(pid, &mut tids, warden, &mut begun, goes_on).and_then(|mut areas| {
        let obstacle = match goes_on {
            GoesOn::Itself => super::shared::mark_and_check(pid, &mut areas, filters, may_not),
            _ => may_not(pid, &areas, filters),
        };
        match obstacle {
            Some(why) => Err(Refusal::lasting(why)),
            None => {
                is_eligible = true;
                enter(pid, &tids, areas, (lost, goes_on), &begun)
            }
        }
    });
    match entered {
        Ok(entry) => accept(entry),
        Err(why) => {
            // In any other process, the stubs may be in use, or a seccomp filter may forbid mapping them.
            let cut = match is_eligible && given == 0 {
                true => stubs_for_transfers(pid, &tids).unwrap_or_default(),
                false => Vec::new(),
            };
            // Detaching lets them run on; from what died meanwhile, or is on its way already, there is nothing to detach.
            for tid in tids.into_iter().skip(given) {
                if let Some(thread) = cut.iter().find(|it| it.tid == tid)
                    && transfers_back::goes_on(pid, thread.stub, thread).is_ok()
                {
                    continue;
                }
                let _ = match waits::into_call(pid, tid) {
                    // It is let go when this mover ends, which is soon.
                    Ok(Some(task)) => waits::enter(task),
                    _ => tracee::detach(tid),
                };
            }
            Err(why)
        }
    }
}

/// The threads whose transfers the stop has cut short, each with a stub in which it can make the rest.
fn stubs_for_transfers(pid: i32, tids: &[i32]) -> Result<Vec<Thread>, Refusal> {
    let mut areas = areas::areas(pid)?;
    let (base, fresh) = stubs::place(pid, &areas)?;
    stubs::mark_ours(base, &mut areas)?;
    let (mut cut, mut last) = (Vec::new(), 0);
    for (at, tid) in (0..).zip(tids) {
        if stub::is_inside(tracee::regs(*tid)?.rip) {
            // It is about to roll back, so its stub must not be replaced.
            return Ok(Vec::new());
        }
        if transfers::is_cut(pid, *tid)? {
            let mut thread = capture::thread_state(*tid, &areas)?;
            transfers::leaves(pid, &mut thread)?;
            (thread.stub, last) = (stub_of(base, at), at);
            cut.push(thread);
        }
    }
    if !cut.is_empty() {
        map_stubs(
            &capture::thread_state(tids[0], &areas)?,
            base,
            fresh,
            last,
            &areas,
        )?;
    }
    for thread in &cut {
        stubs::write_code(pid, thread.stub)?;
    }
    Ok(cut)
}

struct Entry {
    pid: i32,
    listener: AbstractListener,
    threads: Vec<Thread>,
    areas: Vec<Area>,
}

fn enter(
    pid: i32,
    tids: &[i32],
    mut areas: Vec<Area>,
    (lost, goes_on): (&str, GoesOn),
    begun: &Begun,
) -> Result<Entry, Refusal> {
    let mut threads = Vec::with_capacity(tids.len());
    for tid in tids {
        let mut thread = capture::thread_state(*tid, &areas)?;
        transfers::leaves(pid, &mut thread)?;
        threads.push(thread);
    }
    let (base, fresh) = stubs::place(pid, &areas)?;
    let stubs: Vec<u64> = match fresh {
        true => Vec::new(),
        false => stubs::all(base, &areas).collect(),
    };
    for thread in &mut threads {
        times::leaves(pid, thread, begun)?;
        times::goes_on(pid, &stubs, thread, begun)?;
        if goes_on != GoesOn::Itself {
            lasting::leaves(pid, thread, begun)?;
        }
    }
    stubs::mark_ours(base, &mut areas)?;
    let channels = free_descriptors(pid, threads.len())?;
    for ((at, thread), channel_fd) in (0..).zip(&mut threads).zip(channels) {
        thread.stub = stub_of(base, at);
        thread.channel_fd = channel_fd;
        thread.rseq_at_home = true;
    }
    let mut name = [0; 16];
    random(&mut name)?;
    let name = format!("mos-mover-{:032x}", u128::from_le_bytes(name));
    let listener = AbstractListener::bind(&name)?;
    fault::point("source.stub")?;
    map_stubs(&threads[0], base, fresh, threads.len() as u64 - 1, &areas)?;
    for thread in &threads {
        write_stub(pid, base, thread, |data| {
            let greeting = thread.tid.to_le_bytes();
            data.connect_abstract(&name).greeting(&greeting).lost(lost)
        })?;
        if goes_on != GoesOn::Itself {
            transfers_back::close(pid, thread.stub)?;
            let (regs, at) = (
                lasting::goes_on(pid, thread.stub, thread)?,
                thread.stub + FRAME,
            );
            mem::write_all(pid, at, &frame(thread, &regs, at))?;
        }
        rollback::prepare(pid, thread)?;
    }
    for thread in &threads {
        start(thread.tid, thread.stub)?;
    }
    Ok(Entry {
        pid,
        listener,
        threads,
        areas,
    })
}

/// Lets a process run on that has stood still for a checkpoint. If that fails, its threads go on as they stood.
pub fn let_go(pid: i32, threads: Vec<HeldThread>) {
    let areas = Vec::new();
    drop(Paused::new(pid, Held { threads, areas }));
}

/// The frame in the stub at `at` by which a thread goes on where it was, without us; `None`: it has no room there.
pub fn way_back(thread: &Thread, at: u64) -> io::Result<Option<Vec<u8>>> {
    let frame = frame(thread, &transfers::ends(thread)?, at + FRAME);
    Ok(Some(frame).filter(|frame| frame.len() as u64 <= FRAME_SIZE))
}

pub(super) fn frame(thread: &Thread, regs: &[u64; 27], place: u64) -> Vec<u8> {
    stub::frame::build(regs, &thread.xsave, thread.mask, KEEP_ALTSTACK, place)
}

/// Puts the stub of a thread in its place, where `base` is the first one's. `with` says what it is to do besides leading back.
pub fn write_stub(
    pid: i32,
    base: u64,
    thread: &Thread,
    with: impl FnOnce(stub::Data) -> stub::Data,
) -> Result<(), Refusal> {
    let at = thread.stub;
    let frame = way_back(thread, at)?.ok_or(MoverError::CpuStateTooLarge)?;
    let data = stub::Data::new(thread.channel_fd)
        .rollback(at + FRAME)
        .follows(base);
    let data = with(data).encode();
    stubs::write_code(pid, at)?;
    mem::write_all(pid, at + DATA, &data)?;
    for range in stub::RECOVERY_STATE {
        mem::write_all(pid, at + range.start, &vec![0; range.count()])?;
    }
    // Requests overwrite the staging area, so the arguments for the rest of a transfer follow the frame.
    let room = at + FRAME + (frame.len() as u64).next_multiple_of(8)..at + FRAME + FRAME_SIZE;
    let rest = match thread.resume {
        Resume::Written { .. } => transfers_back::comes_with(pid, at, thread, room)?,
        _ => times::repeat_ipc_wait(pid, thread)?,
    };
    let frame = rest.map_or(frame, |regs| {
        self::frame(thread, &regs.to_array(), at + FRAME)
    });
    mem::write_all(pid, at + FRAME, &frame)?;
    Ok(())
}

/// Numbers for the channels that the process does not use, under its limit.
pub fn free_descriptors(pid: i32, wanted: usize) -> Result<Vec<i32>, Refusal> {
    let limit = tracked::open_files_limit(pid)?.min(i32::MAX as u64) as i32;
    if check::Fds::unless_many(pid) == check::Fds::Skipped
        && let Some(free) = end_of_block(|fd| procfs::is_free_fd(pid, fd), limit, wanted)
    {
        return Ok(free);
    }
    let used = HashSet::from_iter(tracked::descriptors(pid)?);
    highest_free(&used, limit, wanted).ok_or_else(|| MoverError::NoFreeFd.into())
}

/// The last fds of the first block in which they are all free. Finding these takes no list of the fds in use.
fn end_of_block(is_free: impl Fn(i32) -> bool, limit: i32, wanted: usize) -> Option<Vec<i32>> {
    const MAX_BLOCKS: usize = 64;
    let last_in_block = |start: i32| {
        let block = start.max(3)..limit.min(start.saturating_add(Fds::END));
        Vec::from_iter(block.rev().take(wanted))
    };
    let starts = (0..limit).step_by(Fds::END as usize).take(MAX_BLOCKS);
    (starts.map(last_in_block)).find(|it| it.len() == wanted && it.iter().all(|fd| is_free(*fd)))
}

/// The highest free fds in the first block of [`Fds::END`] numbers that has enough of them. The program
/// gets those last, and its fd table stays small.
fn highest_free(used: &HashSet<i32>, limit: i32, wanted: usize) -> Option<Vec<i32>> {
    let free_in_block = |start: i32| {
        let block = start.max(3)..limit.min(start.saturating_add(Fds::END));
        Vec::from_iter(block.rev().filter(|fd| !used.contains(fd)).take(wanted))
    };
    // One of these blocks has no fd in use.
    let starts = (0..limit).step_by(Fds::END as usize).take(used.len() + 2);
    starts.map(free_in_block).find(|it| it.len() == wanted)
}

/// Sends the process into the stub, all signals blocked, and lets go of it.
fn start(pid: i32, base: u64) -> io::Result<()> {
    send(pid, base + stub::ENTRY)?;
    tracee::detach(pid)
}

/// Takes the connections of all threads, each of which says its number.
fn accept(entry: Entry) -> Result<Held, Refusal> {
    let Entry {
        pid,
        listener,
        threads,
        areas,
    } = entry;
    let mut channels = BTreeMap::new();
    for _ in &threads {
        let channel: OwnedFd = listener.accept(stop::WAIT).map_err(MoverError::Connect)?;
        if peer_pid(&channel)? != pid {
            return Err(MoverError::UnexpectedConnection.into());
        }
        let mut stream = UnixStream::from(channel);
        let mut tid = [0; 4];
        stream.read_exact(&mut tid)?;
        channels.insert(i32::from_le_bytes(tid), OwnedFd::from(stream));
    }
    let mut held = Vec::with_capacity(threads.len());
    for thread in threads {
        let channel = channels
            .remove(&thread.tid)
            .ok_or(MoverError::ThreadNotConnected)?;
        held.push(HeldThread {
            deputy: Deputy::new(channel, thread.stub, thread.channel_fd),
            thread,
        });
    }
    Ok(Held {
        threads: held,
        areas,
    })
}

// Paths of earlier releases.
#[doc(hidden)]
pub use crate::home::mover::inject::errands::{map_stubs, pass_calls, send};
#[doc(hidden)]
pub use crate::home::mover::inject::stubs::{
    AWAY, deputy, in_stub, is_deputy, mark_ours, place, serving, stub_at,
};

/// Checks that `regs` is a complete `user_regs_struct`.
pub fn words(regs: &[u64]) -> io::Result<[u64; 27]> {
    regs.try_into()
        .map_err(|_| InvalidImage::IncompleteRegisters.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_at_the_end_of_the_first_block_with_room() {
        let free = |used, limit| highest_free(&HashSet::from_iter(0..used), limit, 2);
        assert_eq!(free(0, 1 << 30), Some(vec![1023, 1022]));
        assert_eq!(free(1023, 1 << 30), Some(vec![2047, 2046]));
        assert_eq!(free(2100, 2500), Some(vec![2499, 2498]));
        assert_eq!(free(1024, 1025), None);
    }

    #[test]
    fn the_end_of_a_block_is_taken_only_if_all_of_it_is_free() {
        let free = |used: &[i32], limit| end_of_block(|fd| !used.contains(&fd), limit, 2);
        assert_eq!(free(&[5], 1 << 30), Some(vec![1023, 1022]));
        assert_eq!(free(&[1022], 1500), Some(vec![1499, 1498]));
        assert_eq!(free(&[1023], 1025), None);
    }
}
