//! What `/proc` tells of a process.

mod descriptors;
mod open_files;
mod sockets;
mod timers;

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use super::abi::PAGE;
use super::errno::gone;
pub(crate) use super::maps::parse_mapping;
pub use super::maps::{Mapping, Maps, file_mapping, maps, swapped_shared};
use super::turn;
pub(crate) use descriptors::{
    FdsReadOnce, fd_path, fd_table_size, is_free_fd, targets, targets_of,
};
pub use descriptors::{
    Listed, blocks, descriptor, descriptors, facts, fds, how_open, listed, open_file,
    transfers_directly, writes,
};
pub(crate) use open_files::{is_epoll_target, sends_signals};
pub use sockets::tcp_socket;
pub(crate) use sockets::{is_established, tcp_peers, tcp_table};
pub use timers::{Timer, timers};

/// Kernel's unit of process times towards user space, the same on every x86-64: 100 a second.
pub(crate) const NS_PER_TICK: u64 = 10_000_000;
/// Most files are not longer, in bytes.
const USUAL: usize = 4096;

/// The fields of `/proc/PID/stat` that somebody here uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    pub comm: String,
    /// `R`, `S`, `D`, `T`, `t`, `Z`, ….
    pub state: u8,
    pub ppid: i32,
    pub pgrp: i32,
    pub session: i32,
    /// The device of its session's terminal, and the process group that has that.
    pub terminal: u64,
    pub foreground: i32,
    /// It is on its way out, or out: what it had is being given up.
    pub exiting: bool,
    /// Page faults of children that have been waited for (and of theirs).
    pub child_faults: u64,
    pub utime_ns: u64,
    pub stime_ns: u64,
    /// The same of children that have been waited for.
    pub child_utime_ns: u64,
    pub child_stime_ns: u64,
    pub threads: u32,
    /// Ticks after boot: tells two processes with the same pid apart.
    pub start_time: u64,
    pub rss_pages: u64,
    pub start_code: u64,
    pub end_code: u64,
    pub start_stack: u64,
    pub start_data: u64,
    pub end_data: u64,
    pub start_brk: u64,
    pub arg_start: u64,
    pub arg_end: u64,
    pub env_start: u64,
    pub env_end: u64,
    /// As `wait` tells it of a process that has ended.
    pub exit_status: i32,
    /// Scheduled before all ordinary threads: `SCHED_FIFO`, `SCHED_RR` or `SCHED_DEADLINE`.
    pub real_time: bool,
}

impl Stat {
    /// Whether a process is no more, but for what its parent asks for: a first thread that has ended may have left others behind.
    pub fn is_over(&self) -> bool {
        matches!(self.state, b'Z' | b'X') && self.threads <= 1
    }
}

/// The fields of `/proc/PID/status` that somebody here uses. Signal sets: bit `n` is signal `n + 1`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcStatus {
    /// Number of the process that the thread belongs to.
    pub group: i32,
    pub threads: u32,
    pub tracer: i32,
    pub filters: u32,
    /// Real user and group id.
    pub uid: u32,
    pub gid: u32,
    /// Real, effective and saved user id, and that for files.
    pub users: Vec<u32>,
    /// Pid in each pid namespace, ours first.
    pub ns_pids: Vec<i32>,
    pub pending: u64,
    pub shared_pending: u64,
    pub blocked: u64,
    pub ignored: u64,
    pub caught: u64,
    pub vm_rss_bytes: u64,
    pub vm_locked_bytes: u64,
    pub shadow_stack: bool,
    /// A part of the bits of its addresses are its own (LAM).
    pub tagged: bool,
    pub umask: u32,
}

pub(super) fn bad(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot parse /proc/PID/{what}"),
    )
}

/// The thread by which the kernel tells of the memory and the descriptors of process `pid`: its first one, or another one if that has ended;
/// `pid` as well where there is none.
pub fn living(pid: i32) -> i32 {
    let lives = |tid: &i32| thread_stat(*tid).is_ok_and(|stat| !stat.exiting);
    if has_one_thread(pid) || lives(&pid) {
        return pid;
    }
    let mut all = threads(pid).unwrap_or_default().into_iter();
    all.find(lives).unwrap_or(pid)
}

/// A directory has two links, and one for each that is in it. To ask that takes a fifth of the time.
fn has_one_thread(pid: i32) -> bool {
    fs::metadata(format!("/proc/{pid}/task")).is_ok_and(|all| all.nlink() == 3)
}

/// Of a thread alone: the times of all others need not be summed up.
pub fn thread_stat(tid: i32) -> io::Result<Stat> {
    whole_stat(&text(tid, &format!("task/{tid}/stat"))?)
}

/// Files of one record each.
const RECORDS: [&str; 7] = [
    "stat", "statm", "status", "syscall", "comm", "limits", "cgroup",
];

/// A file of a process; names in it need not be UTF-8. A process that ended is `ESRCH` or `ENOENT`.
pub(super) fn text(pid: i32, file: &str) -> io::Result<String> {
    // The strict conversion is many times faster.
    let text = String::from_utf8(bytes(pid, file)?);
    Ok(text.unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

pub(super) fn bytes(pid: i32, file: &str) -> io::Result<Vec<u8>> {
    let mut from = File::open(format!("/proc/{pid}/{file}"))?;
    // The kernel does not tell how long they are, and so `fs::read` would begin with a few bytes; `take` keeps it from asking.
    let mut bytes = vec![0; USUAL];
    let len = from.read(&mut bytes)?;
    bytes.truncate(len);
    // Those of one record come at once, if there is room.
    if len == USUAL || !RECORDS.iter().any(|name| file.ends_with(name)) {
        from.take(u64::MAX).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// # Errors
///
/// `ESRCH` or `ENOENT` for a process that has ended and was waited for, also if the kernel is about to remove it.
pub fn stat(pid: i32) -> io::Result<Stat> {
    whole_stat(&text(pid, "stat")?)
}

/// Of a process that is being removed the kernel tells neither threads nor parent nor faults: `do_task_stat` has no lock for them.
fn whole_stat(line: &str) -> io::Result<Stat> {
    let stat = parse_stat(line).ok_or_else(|| bad("stat"))?;
    if stat.threads == 0 {
        return Err(gone());
    }
    Ok(stat)
}

/// Kernel: `include/linux/sched.h`.
const PF_EXITING: u64 = 4;

fn parse_stat(line: &str) -> Option<Stat> {
    let (open, close) = (line.find('(')?, line.rfind(')')?);
    let fields: Vec<&str> = line.get(close + 2..)?.split_ascii_whitespace().collect();
    // Numbered as proc(5) does; the state is field 3.
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    let pid = |field: usize| fields.get(field - 3)?.parse::<i32>().ok();
    Some(Stat {
        comm: line.get(open + 1..close)?.to_owned(),
        state: *fields.first()?.as_bytes().first()?,
        ppid: pid(4)?,
        pgrp: pid(5)?,
        session: pid(6)?,
        terminal: device(pid(7)? as u32),
        foreground: pid(8)?,
        exiting: number(9)? & PF_EXITING != 0,
        child_faults: number(11)?,
        utime_ns: number(14)? * NS_PER_TICK,
        stime_ns: number(15)? * NS_PER_TICK,
        child_utime_ns: number(16)? * NS_PER_TICK,
        child_stime_ns: number(17)? * NS_PER_TICK,
        threads: number(20)? as u32,
        start_time: number(22)?,
        rss_pages: number(24)?,
        start_code: number(26)?,
        end_code: number(27)?,
        start_stack: number(28)?,
        start_data: number(45)?,
        end_data: number(46)?,
        start_brk: number(47)?,
        arg_start: number(48)?,
        arg_end: number(49)?,
        env_start: number(50)?,
        env_end: number(51)?,
        exit_status: pid(52)?,
        real_time: turn::is_real_time(number(41)? as u32),
    })
}

/// A device as `stat` has it, from how the kernel writes it in 32 bits.
fn device(number: u32) -> u64 {
    let (major, minor) = (number >> 8 & 0xfff, number & 0xff | number >> 12 & 0xf_ff00);
    libc::makedev(major, minor)
}

/// # Errors
///
/// As [`stat`].
pub fn status(pid: i32) -> io::Result<ProcStatus> {
    let status = parse_status(&text(pid, "status")?);
    if status.threads == 0 {
        return Err(gone());
    }
    Ok(status)
}

fn parse_status(text: &str) -> ProcStatus {
    let mut status = ProcStatus::default();
    for line in text.lines() {
        let Some((key, value)) = line.split_once(':') else {
            continue;
        };
        let mut words = value.split_ascii_whitespace();
        let first = words.clone().next().unwrap_or("");
        let number = || first.parse::<u64>().unwrap_or(0);
        let set = || u64::from_str_radix(first, 16).unwrap_or(0);
        match key {
            "Threads" => status.threads = number() as u32,
            "Tgid" => status.group = number() as i32,
            "TracerPid" => status.tracer = number() as i32,
            "Seccomp_filters" => status.filters = number() as u32,
            "Uid" => {
                status.uid = number() as u32;
                status.users = words.filter_map(|word| word.parse().ok()).collect();
            }
            "Gid" => status.gid = number() as u32,
            "NSpid" => {
                status.ns_pids = words
                    .by_ref()
                    .filter_map(|word| word.parse().ok())
                    .collect()
            }
            "Umask" => status.umask = u32::from_str_radix(first, 8).unwrap_or(0),
            "SigPnd" => status.pending = set(),
            "ShdPnd" => status.shared_pending = set(),
            "SigBlk" => status.blocked = set(),
            "SigIgn" => status.ignored = set(),
            "SigCgt" => status.caught = set(),
            "VmLck" => status.vm_locked_bytes = number() * 1024,
            "x86_Thread_features" => status.shadow_stack = value.contains("shstk"),
            "untag_mask" => status.tagged = first != "0xffffffffffffffff",
            "VmRSS" => status.vm_rss_bytes = number() * 1024,
            _ => {}
        }
    }
    status
}

/// Nanoseconds that a process's main thread has run, and that it has waited for a processor.
///
/// # Errors
///
/// Where the process is gone, or the kernel does not count this.
pub fn schedule(pid: i32) -> io::Result<(u64, u64)> {
    scheduled(pid).map(|[run, wait, _]| (run, wait))
}

/// How often a thread has been given a processor.
///
/// # Errors
///
/// As [`schedule`].
pub fn turns(tid: i32) -> io::Result<u64> {
    scheduled(tid).map(|[.., turns]| turns)
}

fn scheduled(pid: i32) -> io::Result<[u64; 3]> {
    let text = text(pid, "schedstat")?;
    let words = text.split_ascii_whitespace().map(str::parse);
    let words: Vec<u64> = words.collect::<Result<_, _>>().unwrap_or_default();
    words.try_into().map_err(|_| bad("schedstat"))
}

/// Reads and writes that a process has made so far, and their bytes.
///
/// # Errors
///
/// Where the process is gone or is another user's.
pub fn transfers(pid: i32) -> io::Result<(u64, u64)> {
    io_counts(pid).map(|[calls, bytes]| (calls.iter().sum(), bytes.iter().sum()))
}

/// The numbers of a process's reads and writes, and their bytes.
pub(crate) fn io_counts(pid: i32) -> io::Result<[[u64; 2]; 2]> {
    let text = text(pid, "io")?;
    let value = |name: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|value| value.trim().parse().ok())
            .unwrap_or(0)
    };
    Ok([["syscr:", "syscw:"], ["rchar:", "wchar:"]].map(|it| it.map(value)))
}

/// All processes that are seen here.
pub fn processes() -> io::Result<Vec<i32>> {
    numbers("/proc")
}

/// Children of a process: the kernel lists them by the thread that made them.
pub fn children(pid: i32) -> io::Result<Vec<i32>> {
    if has_one_thread(pid) {
        return Ok(thread_children(pid, pid));
    }
    // When a thread ends, another one of its process has its children.
    let threads = threads(pid)?.into_iter();
    Ok(threads.flat_map(|tid| thread_children(pid, tid)).collect())
}

/// Orphans pass to the [`living`] thread of the process that adopts them.
pub(crate) fn thread_children(pid: i32, tid: i32) -> Vec<i32> {
    let text = text(pid, &format!("task/{tid}/children")).unwrap_or_default();
    text.split_ascii_whitespace().flat_map(str::parse).collect()
}

/// The call in which a thread waits, and its arguments; `None`: it runs, or is in none.
pub fn waits_in(pid: i32, tid: i32) -> io::Result<Option<(u64, [u64; 6])>> {
    Ok(parse_call(&text(pid, &format!("task/{tid}/syscall"))?))
}

/// The program counter of a blocked thread; `None` while it is runnable.
pub fn blocked_at(tid: i32) -> io::Result<Option<u64>> {
    let line = text(tid, "syscall")?;
    let last = line.trim_end().rsplit_once(" 0x");
    Ok(last.and_then(|(_, hex)| u64::from_str_radix(hex, 16).ok()))
}

fn parse_call(line: &str) -> Option<(u64, [u64; 6])> {
    let mut words = line.split_ascii_whitespace();
    let nr = words.next()?.parse().ok()?;
    let mut args = [0; 6];
    for arg in &mut args {
        *arg = u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?;
    }
    Some((nr, args))
}

/// Thread ids of a process.
pub fn threads(pid: i32) -> io::Result<Vec<i32>> {
    numbers(&format!("/proc/{pid}/task"))
}

/// The name of a process.
pub fn comm(pid: i32) -> io::Result<String> {
    Ok(text(pid, "comm")?.trim_end_matches('\n').to_owned())
}

/// The arguments of a process, each with its final NUL. Empty if the process has ended.
pub(crate) fn command_line(pid: i32) -> Vec<u8> {
    bytes(pid, "cmdline").unwrap_or_default()
}

/// The same as text. Bytes that are not UTF-8 are replaced.
pub(crate) fn arguments(pid: i32) -> Vec<String> {
    let line = text(pid, "cmdline").unwrap_or_default();
    line.split_terminator('\0').map(str::to_owned).collect()
}

/// Pages that a process has in memory.
pub fn resident_pages(pid: i32) -> io::Result<u64> {
    resident(pid).map(|(all, _)| all)
}

/// Bytes that a process has in memory and that are not a file's.
pub fn own_bytes(pid: i32) -> io::Result<u64> {
    let (all, shared) = resident(pid)?;
    Ok(all.saturating_sub(shared) * PAGE)
}

/// Pages in memory: all, and those of files.
fn resident(pid: i32) -> io::Result<(u64, u64)> {
    let text = text(living(pid), "statm")?;
    let mut pages = text.split_whitespace().skip(1).map(str::parse);
    match (pages.next(), pages.next()) {
        (Some(Ok(all)), Some(Ok(shared))) => Ok((all, shared)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Identity of a namespace (`net`, `pid`, `user`, …) of a process.
pub fn namespace(pid: i32, kind: &str) -> io::Result<String> {
    Ok(fs::read_link(format!("/proc/{}/ns/{kind}", living(pid)))?
        .to_string_lossy()
        .into_owned())
}

fn numbers(dir: &str) -> io::Result<Vec<i32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        if let Some(number) = entry?
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
        {
            found.push(number);
        }
    }
    Ok(found)
}

// Paths of earlier releases.
#[doc(hidden)]
pub use self::ProcStatus as Status;

#[cfg(test)]
mod tests {
    use super::super::errno::is_gone;
    use super::*;

    #[test]
    fn a_call_that_is_waited_in_is_told() {
        let call = parse_call("45 0x0 0x7f68 0xa 0x100 0x0 0x0 0x7ffd 0x7f69\n");
        assert_eq!(call, Some((45, [0, 0x7f68, 10, 0x100, 0, 0])));
        assert_eq!(parse_call("running\n"), None);
        assert_eq!(parse_call("-1 0x7ffd 0x7f69\n"), None);
    }

    #[test]
    fn names_may_hold_anything() {
        let fields: Vec<String> = (4..=52).map(|n| n.to_string()).collect();
        let stat = parse_stat(&format!("1 (a) (b c) S {}", fields.join(" "))).unwrap();
        assert_eq!(stat.comm, "a) (b c");
        assert_eq!(
            (stat.state, stat.ppid, stat.start_code, stat.env_end),
            (b'S', 4, 26, 51)
        );
    }

    #[test]
    fn who_is_being_removed_is_gone() {
        let mut fields = vec!["0"; 49];
        assert!(is_gone(
            &whole_stat(&format!("7 (sh) X {}", fields.join(" "))).unwrap_err()
        ));
        fields[16] = "1";
        assert_eq!(
            whole_stat(&format!("7 (sh) Z {}", fields.join(" ")))
                .unwrap()
                .ppid,
            0
        );
    }

    #[test]
    fn this_process_is_seen() {
        let pid = std::process::id() as i32;
        assert!(stat(pid).unwrap().start_stack > 0);
        assert!(schedule(pid).is_ok());
        let (calls, bytes) = transfers(pid).unwrap();
        assert!(calls > 0 && bytes > calls);
        assert_eq!(status(pid).unwrap().ns_pids.last(), Some(&pid));
        assert!(fds(pid).unwrap().iter().any(|(fd, _)| *fd == 1));
        assert!(timers(pid).unwrap().is_empty());
        assert!(namespace(pid, "net").unwrap().starts_with("net:["));
    }

    #[test]
    fn children_of_every_thread_are_listed() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        // Tests do not run in the main thread.
        let listed = children(std::process::id() as i32);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(listed.unwrap().contains(&(child.id() as i32)));
    }
}
