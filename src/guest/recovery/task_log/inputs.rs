//! Digests of what a worker learns from files, so that a replay can prove that it learns the same.
//!
//! A digest covers one syscall and its result. For an fd, it also covers how that was opened and what has
//! been read from it, so equal data in another file or at another offset has another digest. A replay may
//! omit inputs, as when it need not poll for a file again, but must have no new one.

use std::collections::HashMap;
use std::io;
use std::mem::offset_of;
use std::time::Duration;

use blake3::Hasher;

use super::input_set::InputSet;
use crate::guest::host::Syscall;
use crate::guest::mm::mapped_fd;
use crate::guest::task::{Current, FileStat};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::mem::{word32, word64};
use crate::syscall::{self, Class, Fault, GuestMemory, entries, table};

/// These tell the program only about itself, its node and the time, which a recovery may change anyway.
#[rustfmt::skip]
const NO_INPUT: [&str; 42] = [
    "capget", "clock_getres", "clock_gettime", "clock_nanosleep", "clone", "clone3", "close", "epoll_create1",
    "fadvise64", "futex", "getegid", "geteuid", "getgid", "getgroups", "getpgid", "getpgrp", "getpid",
    "getppid", "getpriority", "getresgid", "getresuid", "getrlimit", "getrusage", "getsid", "gettid",
    "getuid", "madvise", "nanosleep", "pipe", "pipe2", "prlimit64", "rt_sigaction", "rt_sigprocmask",
    "sched_get_priority_max", "sched_get_priority_min", "sched_getaffinity", "sched_getparam",
    "sched_getscheduler", "set_tid_address", "sysinfo", "times", "uname",
];
/// So do these files, and those below the directories.
#[rustfmt::skip]
const NO_INPUT_FILES: [&str; 11] = [
    "/dev/random", "/dev/urandom", "/proc/cpuinfo", "/proc/loadavg", "/proc/meminfo", "/proc/self/maps",
    "/proc/self/stat", "/proc/self/statm", "/proc/self/status", "/proc/stat", "/proc/uptime",
];
const NO_INPUT_DIRECTORIES: [&[u8]; 3] = [
    b"/proc/sys/vm/",
    b"/sys/devices/system/",
    b"/sys/fs/cgroup/",
];
/// The times of a semaphore's file change when another process first uses it.
const SEMAPHORES: &[u8] = b"/dev/shm/sem.";
const PIECE: u64 = 256 << 10;

/// Bounds the time that a process spends on digests.
#[derive(Default)]
pub struct HashAllowance {
    /// The bytes that it has hashed beyond its earnings.
    debt: u64,
    /// Its CPU time when the earnings were last subtracted.
    cpu: Duration,
}

impl HashAllowance {
    pub fn spend(&mut self, digests: &Digests) {
        const BYTES_PER_SYSCALL: u64 = 4 << 10;
        self.debt += digests.bytes + BYTES_PER_SYSCALL;
    }

    /// `cpu` is the process's CPU time. If it `expects_entries`, digests may take about a fortieth of
    /// that, and otherwise a two-hundredth.
    pub fn has_room(&mut self, cpu: Duration, expects_entries: bool) -> bool {
        let (max_debt, bytes_per_second) = match expects_entries {
            true => (512 << 20, 50e6),
            false => (8 << 20, 10e6),
        };
        let computed = cpu.saturating_sub(std::mem::replace(&mut self.cpu, cpu));
        let earned = (computed.as_secs_f64() * bytes_per_second) as u64;
        self.debt = self.debt.saturating_sub(earned);
        self.debt < max_debt
    }
}

/// Whether a thread sets its own name.
pub fn sets_name(call: &Syscall) -> bool {
    call.nr == abi::SYS_PRCTL && call.args[0] == abi::PR_SET_NAME
}

/// What a syscall without an effect can tell the program.
#[derive(Clone, Copy)]
pub enum Input {
    None,
    /// The contents of the file that it maps, for which the file's status stands.
    Mapping,
    /// Its result and output.
    Reply(Lookup),
    /// Something that has no digest.
    Unknown,
}

/// The indices of a syscall's arguments.
#[derive(Clone, Copy)]
pub struct Lookup {
    pub has_fd: bool,
    path: Option<usize>,
    numbers: &'static [usize],
    output: Output,
}

#[derive(Clone, Copy, PartialEq)]
enum Output {
    None,
    NewFd,
    /// The result is the length of this buffer.
    Bytes(usize),
    Vector,
    Entries,
    Stat(usize),
    Statx,
}

impl Input {
    pub fn of(call: &Syscall) -> Input {
        let Some(row) = table::find(call.nr) else {
            return Input::Unknown;
        };
        let (has_fd, path, numbers, output): (_, _, &[_], _) = match row.name {
            "mmap" if call.args[3] & abi::MAP_ANONYMOUS != 0 => return Input::None,
            "mmap" => return Input::Mapping,
            "open" => (false, Some(0), &[1], Output::NewFd),
            "openat" => (true, Some(1), &[2], Output::NewFd),
            "access" => (false, Some(0), &[1], Output::None),
            "faccessat" | "faccessat2" => (true, Some(1), &[2], Output::None),
            "stat" | "lstat" => (false, Some(0), &[], Output::Stat(1)),
            "fstat" => (true, None, &[], Output::Stat(1)),
            "newfstatat" => (true, Some(1), &[3], Output::Stat(2)),
            "statx" => (true, Some(1), &[2], Output::Statx),
            "readlink" => (false, Some(0), &[], Output::Bytes(1)),
            "readlinkat" => (true, Some(1), &[], Output::Bytes(2)),
            "getcwd" => (false, None, &[], Output::Bytes(0)),
            "read" => (true, None, &[], Output::Bytes(1)),
            "pread64" => (true, None, &[3], Output::Bytes(1)),
            "readv" => (true, None, &[], Output::Vector),
            "preadv" | "preadv2" => (true, None, &[3], Output::Vector),
            "getdents64" => (true, None, &[], Output::Entries),
            "lseek" => (true, None, &[1, 2], Output::None),
            "fcntl" => (true, None, &[1], Output::None),
            "ioctl" => (true, None, &[1], Output::None),
            name if NO_INPUT.contains(&name) || sets_name(call) => return Input::None,
            _ if matches!(row.class, Class::Native | Class::Refuse(_)) => return Input::None,
            _ => return Input::Unknown,
        };
        Input::Reply(Lookup {
            has_fd,
            path,
            numbers,
            output,
        })
    }
}

/// The inputs of one syscall.
pub struct Digests {
    pub values: Vec<u64>,
    /// The file that they describe, for messages. Empty if it was opened before the point.
    pub path: Vec<u8>,
    /// How much has been hashed.
    pub bytes: u64,
    pub directory: Option<DirectoryStatus>,
}

impl Digests {
    /// Looks up the path of a file that was opened before the point. That may show it to be no input.
    pub fn name_open_file(&mut self, current: &mut Current, fd: Fd) -> io::Result<()> {
        if self.path.is_empty() && fd.0 >= 0 && current.is_regular_file(fd)? {
            self.path = current.deputy().file_behind(fd.0)?.into_bytes();
            if is_no_input(&self.path) {
                self.values.clear();
            }
        }
        Ok(())
    }
}

/// The output of a `stat` or `statx` of a directory.
pub struct DirectoryStatus {
    /// A digest of the syscall and the inode.
    pub key: u64,
    pub output: Vec<u8>,
}

/// An fd that the process has used since the last point.
#[derive(Default)]
struct UsedFd {
    path: Vec<u8>,
    /// The digest of its open, or of its last read or seek.
    digest: u64,
    has_status: bool,
    /// The sum of the digests of the directory entries that it has returned.
    entries: u64,
}

#[derive(Default)]
pub struct Inputs {
    fds: HashMap<Fd, UsedFd>,
}

pub fn finish(hasher: &Hasher) -> u64 {
    word64(hasher.finalize().as_bytes(), 0)
}

pub fn add_words(hasher: &mut Hasher, words: impl IntoIterator<Item = u64>) {
    for word in words {
        hasher.update(&word.to_le_bytes());
    }
}

impl Inputs {
    pub fn has_used(&self, fd: Fd) -> bool {
        self.fds.contains_key(&fd)
    }

    /// Call before the syscall, since another thread may get the number before its result.
    pub fn before_close(&mut self, fd: Fd) {
        self.fds.remove(&fd);
    }

    /// Whether the program has learned anything through `fd` that a write would change.
    pub fn has_examined(&self, fd: Fd) -> bool {
        (self.fds.get(&fd)).is_some_and(|it| it.has_status || it.digest != 0)
    }

    /// Call before an `mmap` of a file. Returns `None` if the program has asked for its status itself.
    pub fn of_mapping(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<Option<Digests>> {
        let used = self.fds.entry(mapped_fd(call)).or_default();
        if std::mem::replace(&mut used.has_status, true) {
            return Ok(None);
        }
        let (mut hasher, status) = (Hasher::new(), current.fstat(mapped_fd(call))?);
        add_words(&mut hasher, status.into_iter().flat_map(|it| it.version()));
        Ok(Some(Digests {
            values: vec![finish(&hasher)],
            path: used.path.clone(),
            bytes: 0,
            directory: None,
        }))
    }

    /// Call before the program gets the result of a syscall. During a replay, it gets the `logged` status of
    /// a directory.
    pub fn of_reply(
        &mut self,
        memory: &dyn GuestMemory,
        (call, lookup): (&Syscall, Lookup),
        result: i64,
        logged: Option<&InputSet>,
    ) -> Result<Digests, Fault> {
        let path = match lookup.path {
            Some(index) => memory.read_cstr(call.args[index], libc::PATH_MAX as usize),
            None => Ok(Vec::new()),
        };
        let mut path = path.map_err(|_| Fault)?;
        path.pop_if(|it| *it == 0);
        let mut unused = UsedFd::default();
        let used = match lookup.has_fd && call.fd().0 >= 0 {
            true => self.fds.entry(call.fd()).or_default(),
            false => &mut unused,
        };
        let mut hasher = Hasher::new();
        // The upper half of an `int` argument is arbitrary, but that of an offset is not.
        let is_offset =
            matches!(lookup.output, Output::Bytes(_) | Output::Vector) || call.nr == abi::SYS_LSEEK;
        let number =
            |index: &usize| call.args[*index] & if is_offset { !0 } else { u32::MAX.into() };
        // The number of a new fd depends on the order of the threads, and its open identifies it.
        let fd = u64::from(lookup.has_fd && used.path.is_empty()) * call.fd().arg();
        add_words(&mut hasher, [call.nr, used.digest, fd]);
        add_words(&mut hasher, lookup.numbers.iter().map(number));
        hasher.update(&path);
        let is_about_fd = path.is_empty();
        let mut digests = Digests {
            values: Vec::new(),
            path: if is_about_fd { used.path.clone() } else { path },
            bytes: 0,
            directory: None,
        };
        if lookup.output == Output::Entries && result >= 0 {
            let bytes = memory.read_vec(call.args[1], result as usize)?;
            digests.values = used.list(&hasher, &bytes);
            digests.bytes = bytes.len() as u64;
            return Ok(digests);
        }
        let is_new_fd = lookup.output == Output::NewFd && result >= 0;
        add_words(&mut hasher, [if is_new_fd { 0 } else { result as u64 }]);
        if result >= 0 {
            digests.directory = directory_status(&hasher, memory, (call, lookup.output), logged)?;
            let has_times = !digests.path.starts_with(SEMAPHORES);
            add_output(
                &mut hasher,
                memory,
                (call, lookup.output),
                result as u64,
                has_times,
            )?;
        }
        let digest = finish(&hasher);
        (digests.values, digests.bytes) = (vec![digest], hasher.count());
        match (lookup.output, call.nr) {
            _ if is_new_fd => {
                let opened = UsedFd {
                    path: digests.path.clone(),
                    digest,
                    ..UsedFd::default()
                };
                self.fds.insert(Fd(result as i32), opened);
            }
            (Output::Stat(_) | Output::Statx, _) => used.has_status |= is_about_fd,
            (_, abi::SYS_READ | abi::SYS_READV | abi::SYS_PREADV2 | abi::SYS_LSEEK) => {
                used.digest = digest
            }
            _ => {}
        }
        if is_no_input(&digests.path) {
            digests.values.clear();
        }
        Ok(digests)
    }
}

fn is_no_input(path: &[u8]) -> bool {
    NO_INPUT_FILES.iter().any(|it| it.as_bytes() == path)
        || NO_INPUT_DIRECTORIES.iter().any(|it| path.starts_with(it))
            && !path.windows(2).any(|it| it == b"..")
}

impl UsedFd {
    /// Each entry is an input, since the caches may divide a listing differently. So is its end.
    fn list(&mut self, call: &Hasher, bytes: &[u8]) -> Vec<u64> {
        let digest = |parts: [&[u8]; 2]| finish(call.clone().update(parts[0]).update(parts[1]));
        if bytes.is_empty() {
            return vec![digest([
                b"/",
                &std::mem::take(&mut self.entries).to_le_bytes(),
            ])];
        }
        let values = Vec::from_iter(
            entries::names_and_inodes(bytes)
                .map(|(name, inode)| digest([name, &inode.to_le_bytes()])),
        );
        self.entries = values
            .iter()
            .fold(self.entries, |sum, it| sum.wrapping_add(*it));
        values
    }
}

/// Returns `None` for any other output. `call_hash` covers the syscall.
fn directory_status(
    call_hash: &Hasher,
    memory: &dyn GuestMemory,
    (call, output): (&Syscall, Output),
    logged: Option<&InputSet>,
) -> Result<Option<DirectoryStatus>, Fault> {
    let (address, len, mode_at, inode_at) = match output {
        Output::Stat(index) => (
            call.args[index],
            FileStat::LEN,
            offset_of!(libc::stat, st_mode),
            offset_of!(libc::stat, st_ino),
        ),
        Output::Statx => (
            call.args[4],
            size_of::<libc::statx>(),
            offset_of!(libc::statx, stx_mode),
            offset_of!(libc::statx, stx_ino),
        ),
        _ => return Ok(None),
    };
    let output = memory.read_vec(address, len)?;
    if word32(&output, mode_at) & libc::S_IFMT != libc::S_IFDIR {
        return Ok(None);
    }
    let key = finish(call_hash.clone().update(&output[inode_at..][..8]));
    if let Some(status) = logged.and_then(|it| it.directory(key)) {
        memory.write(address, &status)?;
    }
    Ok(Some(DirectoryStatus { key, output }))
}

fn add_output(
    hasher: &mut Hasher,
    memory: &dyn GuestMemory,
    (call, output): (&Syscall, Output),
    result: u64,
    has_times: bool,
) -> Result<(), Fault> {
    let buffers = match output {
        Output::Bytes(index) => vec![(call.args[index], result)],
        Output::Vector => syscall::segments(memory, call.args[1], call.args[2]).ok_or(Fault)?,
        Output::Stat(index) => {
            let stat = FileStat::parse(&memory.read_vec(call.args[index], FileStat::LEN)?);
            let versioned = stat.version().into_iter().chain(stat.mtime);
            add_status(hasher, stat.mode, versioned.filter(|_| has_times));
            return Ok(());
        }
        Output::Statx => {
            let statx = memory.read_vec(call.args[4], size_of::<libc::statx>())?;
            let [ctime, mtime] = [
                offset_of!(libc::statx, stx_ctime),
                offset_of!(libc::statx, stx_mtime),
            ];
            let offsets = [
                offset_of!(libc::statx, stx_ino),
                offset_of!(libc::statx, stx_size),
                ctime,
                ctime + 8,
                mtime,
                mtime + 8,
            ];
            let mode = word32(&statx, offset_of!(libc::statx, stx_mode)) & u32::from(u16::MAX);
            add_status(hasher, mode, offsets.map(|it| word64(&statx, it)));
            return Ok(());
        }
        Output::None | Output::NewFd | Output::Entries => return Ok(()),
    };
    let mut left = result;
    for (start, len) in buffers {
        let end = start + len.min(left);
        left -= end - start;
        for address in (start..end).step_by(PIECE as usize) {
            hasher.update(&memory.read_vec(address, PIECE.min(end - address) as usize)?);
        }
    }
    Ok(())
}

/// The `version` of a terminal or a pipe changes with each use, and says nothing about any contents.
fn add_status(hasher: &mut Hasher, mode: u32, version: impl IntoIterator<Item = u64>) {
    add_words(hasher, [mode.into()]);
    if matches!(
        mode & libc::S_IFMT,
        libc::S_IFREG | libc::S_IFDIR | libc::S_IFLNK
    ) {
        add_words(hasher, version);
    }
}
