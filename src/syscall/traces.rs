//! What a call leaves at home. A process whose calls leave nothing there, or only what can be put back, can go on as it was when it left: nobody has learnt of
//! what it did since.

use super::row::Class;
use super::{nr, table};
use crate::sys::abi;

/// What a call leaves at home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    Nothing,
    /// Another position of the open file behind this descriptor.
    Position(i32),
    /// A descriptor of something that is read, whose path is this argument.
    Descriptor(usize),
    /// This descriptor is closed.
    Closed(i32),
    /// The process ends.
    End,
    /// Something that others may have seen.
    Seen,
}

/// What call `nr` leaves at home, as far as its arguments tell.
pub fn trace(nr: u64, args: &[u64; 6]) -> Trace {
    let Some(row) = table::find(nr) else {
        return Trace::Seen;
    };
    let nothing_if = |nothing: bool| if nothing { Trace::Nothing } else { Trace::Seen };
    let fd = args[0] as i32;
    match row.name {
        _ if matches!(row.class, Class::Native | Class::Refuse(_)) => Trace::Nothing,
        // It asks where that is.
        "lseek" if args[1] == 0 && args[2] == abi::SEEK_CUR => Trace::Nothing,
        "read" | "readv" | "preadv2" | "lseek" | "getdents" | "getdents64" => Trace::Position(fd),
        "open" if only_looks(args[1]) => Trace::Descriptor(0),
        "openat" if only_looks(args[2]) => Trace::Descriptor(1),
        "close" => Trace::Closed(fd),
        "exit_group" => Trace::End,
        "mmap" => nothing_if(
            args[3] & abi::MAP_TYPE == abi::MAP_PRIVATE || args[2] & abi::PROT_WRITE == 0,
        ),
        "fcntl" => nothing_if(matches!(args[1], abi::F_GETFD | abi::F_GETFL)),
        "ioctl" => nothing_if(matches!(args[1] & u64::from(u32::MAX), TCGETS | TIOCGWINSZ)),
        "prlimit64" => nothing_if(args[2] == 0),
        name => nothing_if(LOOK.contains(&name)),
    }
}

/// Whether a syscall that leaves nothing at home may block there.
pub(crate) fn waits(nr: u64) -> bool {
    const WAITS: [&str; 7] = [
        "clock_nanosleep",
        "futex",
        "poll",
        "ppoll",
        "pselect6",
        "restart_syscall",
        "select",
    ];
    table::find(nr).is_some_and(|row| WAITS.contains(&row.name))
}

const TCGETS: u64 = 0x5401;
const TIOCGWINSZ: u64 = 0x5413;

fn only_looks(flags: u64) -> bool {
    flags & (abi::O_ACCMODE | abi::O_CREAT | abi::O_TRUNC) == 0
}

/// Calls that look or wait, and those that change what a process takes along wherever it goes on.
#[rustfmt::skip]
const LOOK: [&str; 67] = [
    "access", "capget", "clock_getres", "clock_gettime", "clock_nanosleep", "faccessat", "faccessat2", "fadvise64", "fgetxattr",
    "flistxattr", "fstat", "fstatfs", "futex", "getcwd", "getegid", "geteuid", "getgid", "getgroups", "getitimer", "getpgid", "getpgrp",
    "getpid", "getppid", "getpriority", "getresgid", "getresuid", "getrlimit", "getrusage", "getsid", "gettid", "getuid", "getxattr",
    "ioprio_get", "kcmp", "lgetxattr", "listxattr", "llistxattr", "lstat", "madvise", "nanosleep", "newfstatat", "poll", "ppoll",
    "pread64", "preadv", "pselect6", "readlink", "readlinkat", "rt_sigaction", "rt_sigpending", "rt_sigprocmask",
    "sched_get_priority_max", "sched_get_priority_min", "sched_getaffinity", "sched_getattr", "sched_getparam", "sched_getscheduler",
    "sched_rr_get_interval", "select", "set_tid_address", "stat", "statfs", "statx", "sysinfo", "timer_gettime", "times", "uname",
];

/// What is said of a call that others can have seen.
pub fn told(call: u64, args: &[u64; 6]) -> String {
    let name = table::find(call).map_or("unknown", |row| row.name);
    let descriptor = match call {
        nr::READ | nr::READV | nr::WRITE | nr::WRITEV | nr::PWRITE64 | nr::FCNTL | nr::IOCTL => {
            format!(", descriptor {}", args[0] as i32)
        }
        _ => String::new(),
    };
    format!("other processes may have seen the effect of its syscall \"{name}\"{descriptor}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(nr: u64, args: &[u64]) -> Trace {
        let mut all = [0; 6];
        all[..args.len()].copy_from_slice(args);
        trace(nr, &all)
    }

    #[test]
    fn calls_leave_what_others_can_see_or_not() {
        let writes = abi::O_CREAT | 1;
        assert_eq!(of(abi::SYS_WRITE, &[1]), Trace::Seen);
        assert_eq!(of(abi::SYS_READ, &[3]), Trace::Position(3));
        assert_eq!(
            of(abi::SYS_OPENAT, &[9, 0, 0o2_000_000]),
            Trace::Descriptor(1)
        );
        assert_eq!(of(abi::SYS_OPENAT, &[9, 0, writes]), Trace::Seen);
        assert_eq!(of(abi::SYS_OPEN, &[0, abi::O_CREAT]), Trace::Seen);
        assert_eq!(of(abi::SYS_CLOSE, &[5]), Trace::Closed(5));
        let (shared, private) = (abi::MAP_SHARED, abi::MAP_PRIVATE);
        assert_eq!(of(abi::SYS_MMAP, &[0, 1, 3, shared]), Trace::Seen);
        assert_eq!(of(abi::SYS_MMAP, &[0, 1, 3, private]), Trace::Nothing);
        assert_eq!(of(u64::MAX, &[]), Trace::Seen);
    }

    /// A misspelt name would have its call count as one that others see.
    #[test]
    fn all_that_look_are_calls() {
        let is_one = |name: &&str| table::rows().iter().any(|row| row.name == *name);
        let others: Vec<&&str> = LOOK.iter().filter(|name| !is_one(name)).collect();
        assert!(others.is_empty(), "{others:?}");
    }
}
