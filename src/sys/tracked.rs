//! Small facts about one process or thread that are asked for often.

use std::cell::{Cell, OnceCell};
use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use super::errno::{check, gone};
use super::ids::Pid;
use super::lent;
use super::limits::{self, RLIMIT_NOFILE};
use super::process;
use super::process_fd::ProcessFd;
use super::procfs;

/// CPU time of a process, or of one thread, at this node.
pub struct CpuClock {
    id: i32,
    thread: bool,
    /// Clocks of other processes' threads are not told. This file tells what they show, and stays open, as it may be read often.
    schedule: OnceCell<fs::File>,
    last: Cell<u64>,
}

impl CpuClock {
    pub fn new(pid: i32) -> CpuClock {
        CpuClock {
            id: pid,
            thread: false,
            schedule: OnceCell::new(),
            last: Cell::new(0),
        }
    }

    pub fn of_thread(tid: i32) -> CpuClock {
        CpuClock {
            thread: true,
            ..CpuClock::new(tid)
        }
    }

    /// User and system time in nanoseconds; of who has ended, what it had when last asked.
    pub fn nanoseconds(&self) -> u64 {
        let now = if self.thread {
            self.of_schedule()
        } else {
            clock_ns(process_clock(self.id))
        };
        if let Ok(now) = now {
            self.last.set(now);
        }
        self.last.get()
    }

    fn of_schedule(&self) -> io::Result<u64> {
        let file = match self.schedule.get() {
            Some(file) => file,
            None => {
                let file = fs::File::open(format!("/proc/{}/schedstat", self.id))?;
                self.schedule.get_or_init(|| file)
            }
        };
        let mut text = [0; 64];
        let len = file.read_at(&mut text, 0)?;
        let text = String::from_utf8_lossy(&text[..len]);
        let run = text.split_ascii_whitespace().next();
        run.and_then(|run| run.parse().ok()).ok_or_else(gone)
    }
}

/// The clock of a process's CPU time.
pub fn process_clock(pid: i32) -> i32 {
    /// The kernel's encoding of "scheduler time of process PID" as a clock (`posix-timers.h`).
    const CPUCLOCK_SCHED: i32 = 2;
    (!pid << 3) | CPUCLOCK_SCHED
}

/// The CPU time of a process, until it is reaped. Much cheaper than any file in `/proc`.
pub(crate) fn cpu_ns(pid: Pid) -> Option<u64> {
    clock_ns(process_clock(pid.0)).ok()
}

/// The CPU time that the kernel compares with `RLIMIT_CPU`. It is sampled at ticks, so it differs from [`cpu_ns`].
pub(crate) fn ticked_time(pid: Pid) -> Option<std::time::Duration> {
    // As in `process_clock`, for `CPUCLOCK_PROF`, which is 0.
    let ns = clock_ns(!pid.0 << 3).ok()?;
    Some(std::time::Duration::from_nanos(ns))
}

/// Any clock, in nanoseconds.
pub fn clock_ns(id: i32) -> io::Result<u64> {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is live and writable.
    check(i64::from(unsafe { libc::clock_gettime(id, &raw mut time) }))?;
    Ok(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

/// CPU time of this process, user and system, as `getrusage` tells it, in nanoseconds.
pub fn used_ns() -> io::Result<u64> {
    // SAFETY: all-zero is a valid `rusage`.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is live and writable.
    check(i64::from(unsafe {
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage)
    }))?;
    let ns = |time: libc::timeval| time.tv_sec as u64 * 1_000_000_000 + time.tv_usec as u64 * 1000;
    Ok(ns(usage.ru_utime) + ns(usage.ru_stime))
}

/// What the kernel tells of the call of a thread.
fn call_of(tid: i32) -> io::Result<String> {
    let read = || procfs::text(tid, "syscall");
    lent::traces(tid, read, drop)
}

/// Stack pointer of a thread that waits; `None` while it runs, which may be for ever.
pub fn stack_pointer(tid: i32) -> io::Result<Option<u64>> {
    let text = call_of(tid)?;
    if text.trim_end() == "running" {
        return Ok(None);
    }
    let word = text.split_ascii_whitespace().rev().nth(1);
    let word = word.and_then(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok());
    word.map(Some).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "/proc/PID/syscall has no stack pointer",
        )
    })
}

/// The call in which a thread waits, with its arguments; `None` while it runs, or waits elsewhere.
pub fn waiting_call(tid: i32) -> io::Result<Option<(u64, [u64; 6])>> {
    let text = call_of(tid)?;
    let mut words = text.split_ascii_whitespace();
    let Some(number) = words.next().and_then(|number| number.parse().ok()) else {
        return Ok(None);
    };
    let mut args = [0; 6];
    for (arg, word) in args.iter_mut().zip(words) {
        *arg = u64::from_str_radix(word.trim_start_matches("0x"), 16).unwrap_or(0);
    }
    Ok(Some((number, args)))
}

/// The call in which a thread waits; `None` when it does not wait: it is then in any call, or in none.
pub fn current_call(tid: i32) -> io::Result<Option<u64>> {
    let text = call_of(tid)?;
    let number = text.split_ascii_whitespace().next();
    Ok(number.and_then(|number| number.parse().ok()))
}

/// Whether the process of a thread is writing its core. The kernel gives that up if the writer is told to stop for a tracer.
pub fn dumps_core(tid: i32) -> bool {
    procfs::text(tid, "status").is_ok_and(|text| text.contains("\nCoreDumping:\t1"))
}

/// The process that a thread belongs to.
pub fn tgid(tid: i32) -> io::Result<i32> {
    // The first thread of a process is the only one that can be had so, and most are that.
    if process::pidfd_open(tid).is_ok() {
        return Ok(tid);
    }
    let text = procfs::text(tid, "status")?;
    let line = text.lines().find_map(|line| line.strip_prefix("Tgid:"));
    match line.and_then(|value| value.trim().parse().ok()) {
        // The kernel is about to remove it.
        Some(0) => Err(gone()),
        Some(pid) => Ok(pid),
        None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "/proc/PID/status has no Tgid",
        )),
    }
}

/// The process that traces a thread. The kernel names a thread of it, which may end before it is asked for its process: it has let go then.
pub fn tracer(tid: i32) -> Option<i32> {
    let named = || Some(procfs::status(tid).ok()?.tracer).filter(|tracer| *tracer != 0);
    let mut thread = named()?;
    loop {
        if let Ok(process) = tgid(thread) {
            return Some(process);
        }
        match named()? {
            // It is there, but hidden from this user.
            same if same == thread => return Some(thread),
            next => thread = next,
        }
    }
}

/// Whether the process is there and not a zombie.
pub fn alive(pid: i32) -> bool {
    exists_with(pid, |stat| !stat.is_over())
}

/// Whether a process exists and its status passes `test`. If `/proc` is unmounted or the read fails
/// for another reason, existence alone decides.
pub(crate) fn exists_with(pid: i32, test: impl FnOnce(&procfs::Stat) -> bool) -> bool {
    match procfs::stat(pid) {
        Ok(stat) => test(&stat),
        Err(error) if super::errno::is_absent(&error) && super::process::sees_others() => false,
        Err(_) => super::process::exists(pid),
    }
}

/// Whether nothing of a process runs on: it has ended, or is about to.
pub fn ends(pid: i32) -> bool {
    !alive(pid) || !exists_with(procfs::living(pid), |stat| !stat.exiting)
}

/// Whether a process may belong to this user's job, to which mosrun gave `filters` seccomp filters.
/// Under those, only root can change its uid.
pub(crate) fn may_be_in_job(pid: i32, filters: u32) -> bool {
    let user = super::unix::euid();
    procfs::status(pid).is_ok_and(|it| it.filters >= filters && (user == 0 || it.uid == user))
}

/// Bytes that a process has read and written so far, sockets included.
pub fn carried(pid: i32) -> io::Result<(u64, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let value = |name: &str| -> Option<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line?.trim().parse().ok()
    };
    Ok((value("rchar:").unwrap_or(0), value("wchar:").unwrap_or(0)))
}

/// The numbers of its open descriptors.
pub fn descriptors(pid: i32) -> io::Result<Vec<i32>> {
    let entries = fs::read_dir(PathBuf::from(format!("/proc/{}/fd", procfs::living(pid))))?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect())
}

/// The file of its descriptor `fd`: device and inode.
pub fn file_of(pid: i32, fd: i32) -> io::Result<(u64, u64)> {
    let file = fs::metadata(procfs::fd_path(pid, fd))?;
    Ok((file.dev(), file.ino()))
}

/// One more than the highest descriptor that it may open.
pub fn open_files_limit(pid: i32) -> io::Result<u64> {
    Ok(limits::of(pid, RLIMIT_NOFILE)?.0)
}

/// Writes to the standard error of another process, if it has one that can be written: by its own descriptor, so that in a file the message
/// stands where the process and those who share it are, and is not written over by them.
pub fn say(pid: i32, message: &str) {
    let message = super::terminal::printable(message);
    let file = ProcessFd::of(pid, 2).into_writer();
    let written = file.and_then(|mut file| file.write_all(message.as_bytes()));
    if written.is_err() {
        log::info!("{}", message.trim_end());
    }
}

/// A copy of descriptor `fd` of process `pid`. Where its first thread has ended, kernels before 6.9 give none.
pub fn copy_of_descriptor(pid: i32, fd: i32) -> io::Result<OwnedFd> {
    let pidfd = match procfs::living(pid) {
        tid if tid == pid => process::pidfd_open(pid)?,
        tid => pidfd_of_thread(tid)?,
    };
    // SAFETY: no pointers.
    let get = || check(unsafe { libc::syscall(libc::SYS_pidfd_getfd, pidfd.as_raw_fd(), fd, 0) });
    lent::traces(pid, || get().map(process::owned), drop)
}

/// Whether `/proc` conceals the fds and exit status of a process, as of one that is not dumpable.
pub(crate) fn is_concealed(pid: i32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/exe"))
        .is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
}

/// Whether the kernel is too old for [`copy_of_descriptor`] in the present state of this process.
pub(crate) fn lacks_fd_access(pid: i32) -> bool {
    let tid = procfs::living(pid);
    tid != pid && pidfd_of_thread(tid).is_err_and(|it| it.raw_os_error() == Some(libc::EINVAL))
}

fn pidfd_of_thread(tid: i32) -> io::Result<OwnedFd> {
    const PIDFD_THREAD: i32 = libc::O_EXCL;
    // SAFETY: no pointers.
    check(unsafe { libc::syscall(libc::SYS_pidfd_open, tid, PIDFD_THREAD) }).map(process::owned)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;
    use crate::sys::ptrace::Running;
    use crate::sys::spawn::fresh;

    #[test]
    fn a_tracer_that_ends_as_it_is_asked_for_is_not_taken_for_another() {
        let mut child = fresh("sleep").arg("1000").spawn().unwrap();
        let pid = child.id() as i32;
        let mut seen = Vec::new();
        for _ in 0..300 {
            let (say, hear) = sync_channel(0);
            std::thread::spawn(move || {
                let seized = Running::seize(pid, 0);
                (0..2).try_for_each(|_| say.send(seized.is_ok()))
            });
            assert!(hear.recv().unwrap());
            seen.push(tracer(pid));
            // Now it ends.
            hear.recv().unwrap();
            seen.extend(std::iter::from_fn(|| tracer(pid)).map(Some));
        }
        child.kill().unwrap();
        child.wait().unwrap();
        seen.dedup();
        assert_eq!(seen, [Some(process::pid())]);
    }
}
