//! Decides from a file's state whether its writes cannot fail, or may fail only if a recovery undoes them.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use crate::guest::host::Syscall;
use crate::guest::task::{Current, FileStat, Task, Version};
use crate::migrate::deputy::queue::Output;
use crate::sys::abi;
use crate::sys::btrfs::Volume;
use crate::sys::filesystems::WriteLimits;
use crate::sys::ids::Fd;
use crate::sys::stub::file_state::FileState;
use crate::sys::stub::stage::journal::{COUNTED, LOGGED};
use crate::wire::warden::MayDeferWrites;

/// Writes are deferred for this long after home has reported this much free space. That outlasts two
/// batches of each of 128 guests, and other writers of 2 GiB a second.
const MIN_ROOM: u64 = 1 << 30;
pub(super) const LIFETIME: Duration = Duration::from_millis(250);
/// All supported filesystems allow files of this size.
const MAX_OFFSET: u64 = 16 << 30;
/// On a slow link, the warden is asked about a Btrfs volume once in this many round trips.
const ROUND_TRIPS_PER_QUESTION: u32 = 16;
/// After this many writes that wait for lack of a recovery point, and at each doubling, one is wanted.
const MIN_WRITES_FOR_POINT: u32 = 8;

/// What home has last reported of a file.
pub(super) struct Limits {
    pub inode: u32,
    size: u64,
    kind: Option<WriteLimits>,
    /// The end of the time in which writes are deferred, if they are at all.
    expires: Option<Instant>,
    /// As of the syscall whose reply had the first state.
    version: Version,
}

impl Limits {
    /// `has_one_writer` is false if a second is likely, which would keep a recovery from truncating the file.
    pub(super) fn new(state: &FileState, has_one_writer: bool, version: Version) -> Limits {
        let (stat, kind) = (FileStat::parse(&state.status()), state.write_limits());
        let is_suitable = has_one_writer || kind == Some(WriteLimits::Shown);
        Limits {
            inode: stat.short_inode(),
            size: stat.size,
            kind,
            expires: expiry(state, Instant::now()).filter(|_| is_suitable),
            version,
        }
    }

    /// Takes the state that has come with a batch.
    pub(super) fn update(&mut self, state: &FileState, at: Instant) {
        self.size = FileStat::parse(&state.status()).size;
        let is_same_kind = state.write_limits() == self.kind;
        self.expires = self.expires.and(expiry(state, at).filter(|_| is_same_kind));
    }

    pub(super) fn is_suitable(&self) -> bool {
        self.expires.is_some()
    }

    /// Whether those writes are deferred that a recovery can undo, and no others.
    pub(super) fn needs_recovery(&self) -> bool {
        self.is_suitable() && self.kind != Some(WriteLimits::Shown)
    }

    /// Whether no known limit is near. On a slow link, the state that `is_on_its_way` may be late.
    pub(super) fn has_room(&self, offset: u64, is_on_its_way: bool) -> bool {
        let is_fresh = |at| is_on_its_way || Instant::now() < at;
        offset <= self.size.max(MAX_OFFSET) && self.expires.is_some_and(is_fresh)
    }

    /// Whether the program would get any error that the limits do not predict.
    pub(super) fn permits(&self, output: Output, now: Version) -> bool {
        let is_undoable = matches!(output, Output::Write(it) if it.counted_by.is_some());
        match (self.kind, output) {
            (Some(WriteLimits::Shown), _) | (Some(WriteLimits::Hidden), Output::Close) => true,
            (Some(WriteLimits::Hidden), _) => is_undoable,
            // A recovery would hide the errors of data that precedes its point. The request that examines
            // the file after each point writes that data back, so the next write must wait for them.
            (Some(WriteLimits::OnServer), _) => is_undoable && self.version == now,
            (None, _) => false,
        }
    }
}

fn expiry(state: &FileState, at: Instant) -> Option<Instant> {
    let is_near = state.offset as u64 <= FileStat::parse(&state.status()).size.max(MAX_OFFSET);
    (is_near && state.room_for_buffered_writes() >= MIN_ROOM).then(|| at + LIFETIME)
}

/// The rules for all files whose [`Limits::needs_recovery`].
#[derive(Default)]
pub(super) struct HiddenLimits {
    /// For each Btrfs volume, and for all other filesystems.
    answers: BTreeMap<Option<Volume>, Answer>,
}

/// The warden's reply to [`MayDeferWrites`].
struct Answer {
    may_defer: bool,
    expires: Option<Instant>,
}

impl Answer {
    fn fetch(current: &mut Current, volume: Option<Volume>) -> io::Result<Answer> {
        let (Volume(id), start) = (volume.unwrap_or(Volume(0)), Instant::now());
        let request = MayDeferWrites(volume.is_some(), id, (MIN_ROOM >> 20) as u32);
        let may_defer = current.deputy().call_warden(request)? == Ok(true);
        let lifetime = LIFETIME.max(ROUND_TRIPS_PER_QUESTION * start.elapsed());
        let expires = volume.map(|_| start + lifetime);
        Ok(Answer { may_defer, expires })
    }

    fn is_valid(&self) -> bool {
        self.expires.is_none_or(|at| Instant::now() < at)
    }
}

impl HiddenLimits {
    /// Returns false if neither this write nor the next can be deferred. `flags` are those of its request.
    pub(super) fn admits_write(
        &mut self,
        current: &mut Current,
        fd: Fd,
        flags: u64,
    ) -> io::Result<bool> {
        let file = current.fds().get(fd);
        if !file.has_hidden_limits {
            return Ok(true);
        } else if current.has_logged_results() {
            return Ok(false);
        }
        let volume = file.btrfs_volume;
        if flags & COUNTED != 0 && !self.answers.get(&volume).is_some_and(Answer::is_valid) {
            // The wait for the queue must not be taken for a slow link.
            current.deputy().finish_writes()?;
            self.answers.insert(volume, Answer::fetch(current, volume)?);
        }
        Ok(flags & LOGGED != 0 && self.answers.get(&volume).is_some_and(|it| it.may_defer))
    }

    /// Whether a point is worth taking before the last of `writes` consecutive writes.
    pub(super) fn wants_point(&self, task: &Task, call: &Syscall, writes: u32) -> bool {
        let file = task.fds().get(call.fd());
        matches!(call.nr, abi::SYS_WRITE | abi::SYS_WRITEV)
            && file.has_hidden_limits
            && (self.answers.get(&file.btrfs_volume)).is_none_or(|it| it.may_defer)
            && writes >= MIN_WRITES_FOR_POINT
            && writes.is_power_of_two()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrate::deputy::queue::Write;

    /// Whether a counted write, another write, a seek and a close are permitted after so many requests.
    fn permitted(kind: WriteLimits, requests: u64) -> [bool; 4] {
        let limits = Limits {
            inode: 0,
            size: 0,
            kind: Some(kind),
            expires: None,
            version: Version::after(0),
        };
        let write = |counted_by| {
            Output::Write(Write {
                data: b"a",
                offset: None,
                counted_by,
                position: None,
            })
        };
        [write(Some(1)), write(None), Output::Seek(0), Output::Close]
            .map(|it| limits.permits(it, Version::after(requests)))
    }

    #[test]
    fn hidden_limits_permit_only_what_a_recovery_undoes() {
        assert_eq!(permitted(WriteLimits::Shown, 1), [true; 4]);
        assert_eq!(
            permitted(WriteLimits::Hidden, 1),
            [true, false, false, true]
        );
        assert_eq!(
            permitted(WriteLimits::OnServer, 0),
            [true, false, false, false]
        );
        assert_eq!(permitted(WriteLimits::OnServer, 1), [false; 4]);
    }
}
