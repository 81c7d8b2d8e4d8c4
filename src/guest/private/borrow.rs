//! Contents of private files come to the guest.

use std::fs::OpenOptions;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::{Duration, Instant};

use super::MadeAt;
use crate::guest::borrowed::store::Store;
use crate::guest::borrowed::{Borrowed, Open};
use crate::guest::descriptors::Lives;
use crate::guest::files::FileFacts;
use crate::guest::process::Guest;
use crate::guest::thread::{Call, Phase};
use crate::guest::threads::open_high;
use crate::image::calls::{Calls, Question};
use crate::migrate::deputy::Deputy;
use crate::sys::abi;
use crate::sys::errno::is_cut;
use crate::sys::mem::word64;
use crate::sys::seccomp::Notification;
use crate::syscall::{Growth, GuestMemory};
use crate::wire::channel::{INLINE_IN, Request};
use crate::wire::ctl::{LENDS, LENT, STAYS};

/// Longer files stay at home.
pub const LONGEST: u64 = 64 << 20;
/// So much is asked for at once.
pub const PART: u64 = 256 << 10;
/// Home makes space for at least so much more than is written now, and for at most so much.
const AHEAD: std::ops::RangeInclusive<u64> = 1 << 20..=64 << 20;
/// How long nothing is borrowed after that was refused.
const REST: Duration = Duration::from_secs(1);
const KEEP_SIZE: u64 = 1;
/// In which space is told.
pub const BLOCK: u64 = 512;

impl Guest {
    /// Fetches the private file behind a descriptor, if it is one that may be here.
    pub(super) fn borrow(
        &mut self,
        t: usize,
        notification: &Notification,
        fd: i32,
    ) -> io::Result<MadeAt> {
        let private = &self.private;
        let rests = private
            .rests_until
            .is_some_and(|until| Instant::now() < until);
        let used = |phase: &Phase| matches!(phase, Phase::InCall(call) if call.notification.args[0] as i32 == fd);
        if rests
            || self.descriptors.hidden.contains(fd)
            || self.threads.iter().any(|thread| used(thread.phase()))
        {
            return Ok(MadeAt::Home);
        }
        self.give_back_window(t)?;
        let answer = self.threads[t].deputy.ask_warden(LENDS, 0, fd as u64)?;
        let place = match answer {
            LENT => match self.fetch(t, notification.id, fd)? {
                true => MadeAt::Here,
                false => {
                    self.private.rests_until = Some(Instant::now() + REST);
                    MadeAt::Home
                }
            },
            STAYS => {
                self.private.rests_until = Some(Instant::now() + REST);
                self.home_needs_private(t, notification)?
            }
            _ => {
                self.descriptors.learn(fd).public = true;
                MadeAt::Home
            }
        };
        self.take_queued_signals(t)?;
        Ok(place)
    }

    /// False: it stays at home.
    fn fetch(&mut self, t: usize, id: u64, fd: i32) -> io::Result<bool> {
        let home = self.meta.seat.home.node;
        let limit = self
            .private
            .store
            .get_or_insert_with(|| Store::of(home))
            .limit;
        let Some(facts) = self.facts(t, fd)? else {
            return Ok(false);
        };
        if facts.size > LONGEST || self.private.reserved() + facts.size > limit {
            return Ok(false);
        }
        let deputy = &mut self.threads[t].deputy;
        if is_locked(deputy, fd)? {
            return Ok(false);
        }
        let path = format!("/proc/self/fd/{fd}\0");
        let flags = abi::O_RDWR | abi::O_CLOEXEC;
        let opened = open_high(deputy, |deputy| {
            deputy.call_with(abi::SYS_OPEN, [0, flags, 0, 0, 0, 0], 0, path.as_bytes())
        });
        let handle = match opened {
            Err(error) if is_cut(&error) => return Err(error),
            Ok(Some(handle)) => handle as i32,
            // The program has closed it to itself, or home has no more descriptors.
            _ => return Ok(false),
        };
        let Some(Ok(here)) = self.private.store.as_ref().map(Store::file) else {
            return self.threads[t]
                .deputy
                .raw_call(abi::SYS_CLOSE, [handle as u64, 0, 0, 0, 0, 0])
                .map(|_| false);
        };
        self.descriptors.hidden.insert(handle);
        let file = Borrowed {
            here,
            dev: facts.dev,
            handle,
            told: facts.size,
            reserved: if facts.blocks * BLOCK >= facts.size {
                facts.size
            } else {
                0
            },
            changed: false,
        };
        let mut at = 0;
        let mut whole = true;
        while at < facts.size && whole {
            let part = self.threads[t].deputy.read_part(handle, at, PART)?;
            let part = part.unwrap_or_default();
            whole = !part.is_empty() && file.here.write_all_at(&part, at).is_ok();
            at += part.len() as u64;
        }
        self.private.files.insert(facts.inode, file);
        if whole && self.open_here(t, id, fd, facts.inode)? {
            return Ok(true);
        }
        // Nobody has it open here.
        self.forget(t, facts.inode)?;
        Ok(false)
    }

    /// What home says of a regular file; `None` of anything else.
    fn facts(&mut self, t: usize, fd: i32) -> io::Result<Option<FileFacts>> {
        let facts = self.file_facts(t, fd as u64)?;
        Ok(facts.ok().filter(|facts| facts.regular))
    }

    /// Gives the guest a descriptor of a file that is here, with the number, access and position that home has. False: it can have no more.
    fn open_here(&mut self, t: usize, id: u64, fd: i32, inode: u64) -> io::Result<bool> {
        let of = |nr, [a, b]: [u64; 2]| Question {
            nr,
            args: [fd as u64, a, b, 0, 0, 0],
            at: None,
        };
        let questions = [
            of(abi::SYS_FCNTL, [abi::F_GETFL, 0]),
            of(abi::SYS_LSEEK, [0, abi::SEEK_CUR]),
        ];
        let told = self.threads[t].deputy.ask(&questions)?;
        let [(flags, _), (position, _)] = told[..] else {
            return Ok(false);
        };
        let Some(file) = self
            .private
            .files
            .get(&inode)
            .filter(|_| flags >= 0 && position >= 0)
        else {
            return Ok(false);
        };
        let (access, appends) = (flags & 3, flags as u64 & abi::O_APPEND);
        let mut options = OpenOptions::new();
        options
            .read(access != 1)
            .write(access != 0)
            .custom_flags(appends as i32);
        let here = options.open(format!("/proc/self/fd/{}", file.here.as_raw_fd()));
        let given = here.and_then(|mut here| {
            here.seek(SeekFrom::Start(position as u64))?;
            self.machine.give(id, here.as_fd(), fd)?;
            Ok(here)
        });
        let Ok(here) =
            given.inspect_err(|error| log::debug!("a private file stays at home: {error}"))
        else {
            return Ok(false);
        };
        let open = Open {
            inode,
            here: here.into(),
            appends: appends != 0,
            shared: false,
        };
        self.descriptors.settle(fd, Lives::Private(open));
        Ok(true)
    }

    /// The program has opened a file: if its contents are here, it has them here. False if it cannot.
    pub(super) fn opened_again(&mut self, t: usize, call: &Call, fd: i32) -> io::Result<bool> {
        let (nr, args) = (call.notification.nr as u64, &call.notification.args);
        let facts = self.facts(t, fd)?;
        let files = &self.private.files;
        let is_here = |it: &FileFacts| files.get(&it.inode).is_some_and(|file| file.dev == it.dev);
        let Some(FileFacts { inode, .. }) = facts.filter(is_here) else {
            return Ok(true);
        };
        let flags = match nr {
            abi::SYS_OPEN => args[1],
            abi::SYS_OPENAT => args[2],
            abi::SYS_OPENAT2 => {
                let how = self.memory(t).read_vec(args[2], size_of::<u64>());
                how.map_or(0, |how| word64(&how, 0))
            }
            _ => abi::O_TRUNC,
        };
        if flags & abi::O_TRUNC != 0
            && let Some(file) = self.private.files.get_mut(&inode)
        {
            file.here.set_len(0)?;
            (file.told, file.reserved, file.changed) = (0, 0, true);
        }
        self.open_here(t, call.notification.id, fd, inode)
    }

    /// Sees to it that home has space for what is written here. False: there is none, here or there.
    pub(super) fn reserve(&mut self, t: usize, growth: &Growth) -> io::Result<bool> {
        let private = &mut self.private;
        let Some(open) = self.descriptors.private(growth.fd) else {
            return Ok(false);
        };
        let Some(file) = private.files.get_mut(&open.inode) else {
            return Ok(false);
        };
        file.changed = true;
        let begin = match growth.offset {
            _ if open.appends => file.here.metadata()?.len(),
            Some(offset) => offset,
            None => open.here.stream_position()?,
        };
        let (inode, end) = (open.inode, begin.saturating_add(growth.bytes));
        if end <= file.reserved || self.make_space(t, inode, end)? {
            return Ok(true);
        }
        self.forget_removed(t, true)?;
        self.make_space(t, inode, end)
    }

    /// Has home make space for a file up to `end`, and a little more if that can be.
    fn make_space(&mut self, t: usize, inode: u64, end: u64) -> io::Result<bool> {
        let limit = self.private.store.as_ref().map_or(0, |store| store.limit);
        let all = self.private.reserved();
        let Some(file) = self.private.files.get_mut(&inode) else {
            return Ok(false);
        };
        let ahead = end.clamp(*AHEAD.start(), *AHEAD.end());
        for wanted in [end.saturating_add(ahead), end] {
            let more = wanted.saturating_sub(file.reserved);
            if all.saturating_add(more) > limit {
                continue;
            }
            let args = [file.handle as u64, KEEP_SIZE, file.reserved, more, 0, 0];
            if self.threads[t].deputy.raw_call(abi::SYS_FALLOCATE, args)? == 0 {
                file.reserved = wanted;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether the file may have a record lock, which closing any descriptor of it would release.
fn is_locked(deputy: &mut Deputy, fd: i32) -> io::Result<bool> {
    // Unlike `F_GETLK`, this also reports the caller's own locks.
    const F_OFD_GETLK: u64 = 36;
    const F_WRLCK: u8 = 1;
    const F_UNLCK: u8 = 2;
    let (mut flock, buffer) = ([0; 32], deputy.base + INLINE_IN);
    flock[0] = F_WRLCK;
    let request = Request {
        nr: abi::SYS_FCNTL,
        args: [fd as u64, F_OFD_GETLK, buffer, 0, 0, 0],
        in_len: flock.len() as u64,
        out_ptr: buffer,
        out_fixed: 1,
        ..Request::default()
    };
    Ok(deputy.rpc(&request, &flock)? != (0, vec![F_UNLCK]))
}
