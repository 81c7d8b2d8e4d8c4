//! A frozen process holds itself: its own descriptors are the image of its memory and the far ends of its threads' channels.
//!
//! So it depends on nobody. Its warden, mosd and all others may end: it waits in its stubs, whose channels do not end before it does, and
//! when it is killed the kernel closes the file, which has no name, with it. Whoever has it go on takes copies of the descriptors.
//!
//! It gets all of them by one `recvmsg` of its first thread, whose control message is written to a fixed place of the stub's range
//! (`PARKING`): either none has come, or the record says which they are. The first is the image, then come the channels in the
//! order of the threads.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use crate::home::mover::capture::seize::{self, HeldThread};
use crate::home::mover::error::MoverError;
use crate::home::mover::inject::stubs;
use crate::image::format::calls::Calls;
use crate::migrate::deputy::{Deputy, checked};
use crate::migrate::fault;
use crate::sys::socket::{self, MOST_FDS};
use crate::sys::tracked::copy_of_descriptor;
use crate::sys::{abi, mem, procfs, stub};
use crate::wire::channel::{INLINE_IN, PARKING, Request};
use crate::wire::control::Frozen;
use crate::wire::refusal::Refusal;

/// Bytes of a `cmsghdr`: length, level and type of a control message.
const HEADER: usize = 16;
const SCM_RIGHTS: i32 = 1;
/// Offsets behind the `msghdr` of 56 bytes: its vector of one part, and that part's byte.
const VECTOR: u64 = 56;
const BYTE: u64 = VECTOR + 16;

/// The bits of the stub's `PARKED` word that say why. The others hold [`guest_mb`].
const WHY_BITS: u32 = 2;

/// A frozen process.
pub struct Parked {
    /// Base of its first stub.
    pub base: u64,
    pub why: Frozen,
    /// Its descriptors that hold it.
    pub fds: Vec<u64>,
}

fn set_word(pid: i32, base: u64, why: Frozen, guest_mb: u32) -> io::Result<()> {
    let why = match why {
        Frozen::Automatic => 2,
        Frozen::Preempted => 3,
        _ => 1,
    };
    mem::write_all(
        pid,
        base + stub::PARKED,
        &(guest_mb << WHY_BITS | why).to_le_bytes(),
    )
}

fn word(pid: i32, base: u64) -> io::Result<u32> {
    mem::read_word(pid, base + stub::PARKED).map(|it| it as u32)
}

/// The size of a process that was frozen as it left a server. `None` for any other process.
pub(crate) fn guest_mb(pid: i32) -> Option<u32> {
    let word = word(pid, parked(pid).ok()??.base).ok()?;
    Some(word >> WHY_BITS).filter(|it| *it > 0)
}

/// Whether and why a process is frozen.
pub fn why(pid: i32) -> Frozen {
    let parked = parked(pid).unwrap_or_default();
    parked.map_or(Frozen::No, |parked| parked.why)
}

/// Like [`why`], after its mover was killed. The mover may have sent the descriptors to a process that has not been scheduled since, and
/// that freezes as soon as it is.
pub fn why_once_settled(pid: i32) -> Frozen {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let runs_in_stub = || {
        matches!(stubs::deputy(pid), Ok(Some(_)))
            && procfs::stat(pid).is_ok_and(|stat| matches!(stat.state, b'R' | b'D'))
    };
    let begun = Instant::now();
    while runs_in_stub() && begun.elapsed() < TIMEOUT {
        std::thread::sleep(Duration::from_millis(1));
    }
    why(pid)
}

/// What a process that is frozen is held by.
///
/// # Errors
///
/// When it is gone, or not ours to look at.
pub fn parked(pid: i32) -> io::Result<Option<Parked>> {
    let Some(base) = stubs::deputy(pid)? else {
        return Ok(None);
    };
    let why = match word(pid, base)? % (1 << WHY_BITS) {
        0 => return Ok(None),
        2 => Frozen::Automatic,
        3 => Frozen::Preempted,
        _ => Frozen::Manual,
    };
    let fds = record(pid, base)?;
    Ok((!fds.is_empty()).then_some(Parked { base, why, fds }))
}

fn record(pid: i32, base: u64) -> io::Result<Vec<u64>> {
    let mut record = [0; HEADER + 4 * MOST_FDS];
    mem::read_exact(pid, base + PARKING, &mut record)?;
    let number = |at: usize| mem::word32(&record, at) as i32;
    let len = number(0) as usize;
    if len > record.len() || [number(8), number(12)] != [abi::SOL_SOCKET as i32, SCM_RIGHTS] {
        return Ok(Vec::new());
    }
    Ok((HEADER..len)
        .step_by(4)
        .map(|at| number(at) as u64)
        .collect())
}

/// Another reason than before.
///
/// # Errors
///
/// When the process is gone.
pub fn set_why(pid: i32, parked: &Parked, why: Frozen) -> io::Result<()> {
    set_word(pid, parked.base, why, word(pid, parked.base)? >> WHY_BITS)
}

/// A copy of one of its descriptors.
///
/// # Errors
///
/// When it is gone.
pub fn take(pid: i32, fd: u64) -> io::Result<OwnedFd> {
    copy_of_descriptor(pid, fd as i32)
}

/// Makes a process hold itself. On failure it does not, and its threads are the caller's as before.
pub fn park(pid: i32, held: &mut [HeldThread], image: &File, why: Frozen) -> Result<(), Refusal> {
    hold(
        pid,
        Vec::from_iter(held.iter_mut().map(|it| &mut it.deputy)),
        image,
        (why, None),
    )
}

/// Like [`park`]. `guest_bytes` is the size of a process that comes from a server.
pub(crate) fn hold(
    pid: i32,
    mut deputies: Vec<&mut Deputy>,
    image: &File,
    (why, guest_bytes): (Frozen, Option<u64>),
) -> Result<(), Refusal> {
    let count = deputies.len() + 1;
    if count > MOST_FDS {
        return Err(MoverError::TooManyThreads.into());
    }
    // Two more for the way there.
    seize::free_descriptors(pid, count + 2)?;
    let base = deputies[0].base;
    mem::write_all(pid, base + PARKING, &[0; HEADER])?;
    set_word(
        pid,
        base,
        why,
        guest_bytes.map_or(0, |it| (it >> 20) as u32 + 1),
    )?;
    let (ours, theirs) = pair(pid, deputies[0])?;
    // Asked first: channels that lay in its socket unasked for would never end, and it would wait in its stubs for good.
    ask_to_receive(deputies[0], theirs, count as u64)?;
    let ends = deputies.iter().map(|deputy| deputy.end());
    let fds: Vec<BorrowedFd<'_>> = [image.as_fd()].into_iter().chain(ends).collect();
    let sent = socket::send_with_fds(&ours, b"P", &fds);
    // It waits no longer for what could not be sent.
    drop(ours);
    if let Err(error) = fault::point("freeze.sent") {
        log::info!("process {pid} frozen despite an error: {error}");
    }
    let first = &mut *deputies[0];
    let (received, _) = first.answer()?;
    first.call(abi::SYS_CLOSE, [theirs, 0, 0, 0, 0, 0])?;
    sent.and(checked(received))?;
    let got = record(pid, base)?;
    if got.len() == count {
        return Ok(());
    }
    mem::write_all(pid, base + PARKING, &[0; HEADER])?;
    for fd in got {
        first.call(abi::SYS_CLOSE, [fd, 0, 0, 0, 0, 0])?;
    }
    Err(MoverError::TooManyFiles.into())
}

/// A connection with the process: our end, and the number of its own.
fn pair(pid: i32, deputy: &mut Deputy) -> io::Result<(OwnedFd, u64)> {
    let kind = abi::SOCK_STREAM | abi::SOCK_CLOEXEC;
    let args = [abi::AF_UNIX, kind, 0, 0, 0, 0];
    let (value, numbers) = deputy.call_out(abi::SYS_SOCKETPAIR, args, 3, 8)?;
    checked(value)?;
    let number = |at: usize| u64::from(mem::word32(&numbers, at));
    let ours = take(pid, number(0))?;
    deputy.call(abi::SYS_CLOSE, [number(0), 0, 0, 0, 0, 0])?;
    Ok((ours, number(4)))
}

/// Has the deputy begin to wait for the descriptors; the kernel writes the record.
fn ask_to_receive(deputy: &mut Deputy, from: u64, count: u64) -> io::Result<()> {
    let at = deputy.base + INLINE_IN;
    let room = (HEADER as u64 + 4 * count).next_multiple_of(8);
    // msghdr: name, its length, vector, its length, control, its length, flags; then the vector.
    let words = [
        0,
        0,
        at + VECTOR,
        1,
        deputy.base + PARKING,
        room,
        0,
        at + BYTE,
        1,
        0,
    ];
    let input: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let request = Request {
        nr: abi::SYS_RECVMSG,
        args: [from, at, abi::MSG_CMSG_CLOEXEC, 0, 0, 0],
        in_len: input.len() as u64,
        ..Request::default()
    };
    deputy.send(&request, &input)
}
