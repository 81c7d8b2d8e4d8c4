//! Decisions that depend on a call's arguments: the same number may be the guest's, the host's, home's.

use super::fork;
use super::memory::{GuestMemory, Home, u64_at};
use super::plan::HostCall;
use super::row::Class;
use super::{errno, nr};
use crate::sys::limits::{RLIMIT_AS, RLIMIT_DATA, RLIMIT_NOFILE};
use crate::sys::{own_files, turn};

const MAP_SHARED: u64 = 1;
const MAP_TYPE: u64 = 0xf;
const MAP_ANONYMOUS: u64 = 0x20;
const MAP_GROWSDOWN: u64 = 0x100;
const MAP_LOCKED: u64 = 0x2000;
const MAP_HUGETLB: u64 = 0x4_0000;

/// What to do with call `nr`, when its arguments say other than its row.
pub(super) fn by_arguments(
    nr: u64,
    args: &[u64; 6],
    mem: &dyn GuestMemory,
    home: &Home,
) -> Option<Class> {
    match nr {
        nr::MMAP => mmap(args, home),
        // The program that is executed may have the descriptors.
        nr::EXECVE | nr::EXECVEAT => (!home.held.is_empty()).then_some(HELD),
        nr::OPEN => opens(args[0], mem, home),
        nr::OPENAT | nr::OPENAT2 => opens(args[1], mem, home),
        nr::CLONE | nr::FORK | nr::VFORK | nr::CLONE3 => fork::obstacle(nr, args, mem),
        nr::PRCTL => super::shapes::prctl::class(args),
        nr::SETITIMER => (args[0] as u32 == 1 || args[0] as u32 == 2).then_some(CPU_TIMER),
        nr::CLOCK_NANOSLEEP => sleep_clock(args[0]),
        nr::TIMER_CREATE => cpu_clock(args[0]).map(|_| CPU_TIMER),
        nr::DUP2 | nr::DUP3 if home.held.contains(args[1] as i32) => Some(HELD),
        nr::DUP2 | nr::DUP3 => home
            .channels
            .contains(args[1] as i32)
            .then_some(Class::Host(HostCall::DupOverChannel)),
        nr::CLOSE_RANGE => {
            let range = args[0] as u32..=args[1] as u32;
            let over = home
                .channels
                .iter()
                .chain(home.held.iter())
                .any(|channel| range.contains(&(channel as u32)));
            (!over).then_some(Class::Forward)
        }
        nr::SETRLIMIT => Some(own_limit(args[0], args[1], mem, home)),
        nr::PRLIMIT64 => {
            let own = args[0] as i32 == 0 || args[0] as i32 == home.pid;
            (own && args[2] != 0).then(|| own_limit(args[1], args[2], mem, home))
        }
        nr::SCHED_SETSCHEDULER => real_time(args[1] as u32),
        nr::SCHED_SETATTR => {
            // Its size comes first, then the policy.
            let mut head = [0; 8];
            mem.read(args[1], &mut head).ok()?;
            real_time(u32::from_le_bytes([head[4], head[5], head[6], head[7]]))
        }
        // Its target of an epoll descriptor comes by pointer.
        nr::KCMP => (args[2] as i32 == 7).then_some(Class::GoHome("kcmp of an epoll target")),
        nr::ARCH_PRCTL => match args[0] as u32 {
            0x1012 => Some(Class::GoHome("CPUID faulting")),
            // Home has to have it, too.
            0x1023 => Some(Class::Forward),
            _ => None,
        },
        nr::PROCESS_VM_READV | nr::PROCESS_VM_WRITEV => {
            (args[0] as i32 == home.pid).then_some(Class::Host(HostCall::OwnMemory))
        }
        _ => None,
    }
}

const CPU_TIMER: Class = Class::GoHome("CPU-time timer");
const HELD: Class = Class::GoHome("uses the descriptor of mapped shared memory");

/// The host can time a sleep only on a clock that measures elapsed time.
fn sleep_clock(clock: u64) -> Option<Class> {
    match clock as i32 {
        // CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_TAI.
        0 | 1 | 7 | 11 => None,
        // CLOCK_REALTIME_ALARM, CLOCK_BOOTTIME_ALARM.
        8 | 9 => Some(Class::GoHome("sleep on an alarm clock")),
        // CPU clocks other than CLOCK_THREAD_CPUTIME_ID.
        ..0 | 2 if cpu_clock(clock).is_some() => Some(CPU_TIMER),
        // The home kernel rejects all others.
        _ => Some(Class::Forward),
    }
}

/// It counts on the processors that it sees.
fn real_time(policy: u32) -> Option<Class> {
    turn::is_real_time(policy).then_some(Class::GoHome("real-time scheduling"))
}

fn mmap(args: &[u64; 6], home: &Home) -> Option<Class> {
    let (flags, fd) = (args[3], args[4] as i32);
    // 1 is MAP_SHARED, 3 MAP_SHARED_VALIDATE.
    let shared = flags & MAP_TYPE & MAP_SHARED != 0;
    if flags & MAP_HUGETLB != 0 {
        Some(Class::GoHome("huge pages"))
    } else if shared && flags & MAP_ANONYMOUS != 0 {
        Some(Class::GoHome("shared memory"))
    } else if flags & MAP_LOCKED != 0 {
        Some(Class::GoHome("locked memory"))
    } else if flags & MAP_GROWSDOWN != 0 {
        Some(Class::GoHome("MAP_GROWSDOWN mapping"))
    } else if flags & MAP_ANONYMOUS != 0 {
        Some(Class::Host(HostCall::MapOwn))
    } else {
        home.held.contains(fd).then_some(HELD)
    }
}

/// Some files of a process tell the truth at home only. Those that it reaches by another path are found when they are open.
fn opens(path: u64, mem: &dyn GuestMemory, home: &Home) -> Option<Class> {
    const LONGEST: usize = 64;
    let bytes = mem.read_cstr(path, LONGEST).ok()?;
    let path = std::str::from_utf8(bytes.strip_suffix(&[0])?).ok()?;
    own_files::is_for_home(path, home.pid)
        .then_some(Class::GoHome("inspects its own memory through /proc"))
}

/// Of a clock of CPU time: the pid it is of, 0 for the caller.
pub(super) fn cpu_clock(clock: u64) -> Option<i32> {
    const PROCESS: i32 = 2;
    const THREAD: i32 = 3;
    match clock as i32 {
        PROCESS | THREAD => Some(0),
        // The lowest three bits of a negative clock say what it is; 3 is a device's, by descriptor.
        dynamic if dynamic < 0 && dynamic & 7 != 3 => Some(!(dynamic >> 3)),
        _ => None,
    }
}

/// The process sets a limit of its own, which is at `new`. The kernel of the guest must keep those of data and address space too. Where one of
/// descriptors leaves no room for the channels' numbers, they get others when the process leaves home again.
fn own_limit(resource: u64, new: u64, mem: &dyn GuestMemory, home: &Home) -> Class {
    let is_low = |soft| home.channels.iter().any(|channel| channel as u64 >= soft);
    match resource as u32 {
        RLIMIT_DATA | RLIMIT_AS => Class::Host(HostCall::Limit),
        RLIMIT_NOFILE if u64_at(mem, new).is_ok_and(is_low) => Class::GoHome("low RLIMIT_NOFILE"),
        _ => Class::Forward,
    }
}

/// A fixed answer for calls that the host's table settles.
pub(super) fn constant(call: HostCall) -> Option<i64> {
    (call == HostCall::ShmDetach).then_some(-errno::EINVAL)
}
