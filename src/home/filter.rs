//! The seccomp filter of a `mosrun` tree. All that it does not name costs nothing but the kernel's cached "allow".

use crate::home::summary::SYS_PTRACE;
use crate::sys::launch::OWN_REQUEST;
use crate::sys::seccomp::{Arg, CALLER_HIGH, CALLER_LOW, HIGH, Rule, Verdict};
use crate::sys::{abi, optional};
use crate::syscall::{Row, Test, strict, table};
use crate::wire::channel::{PLACES, ROOM};

const O_ACCMODE: u32 = 0o3;
const O_WRONLY: u32 = 1;
const O_RDWR: u32 = 2;
const O_CREAT: u32 = 0o100;
const O_EXCL: u32 = 0o200;
const O_NONBLOCK: u32 = 0o4000;
const O_LARGEFILE: u32 = 0o100_000;
const O_CLOEXEC: u32 = 0o2_000_000;
/// Flags with which the program interface is opened (manual, mosix(7)): none to read, `O_CREAT` and an access mode to write. Each is the bits
/// that are looked at, and what they must be. Some languages add `O_CLOEXEC` to all that they open: that is seen with `O_CREAT` (harmless, as
/// the manual says, and needed to give a value). Without it, libraries and shells open whatever they read so, and are not slowed down. Few open
/// for writing alone what they do not create, but those who send messages.
const INTERFACE: [(u32, u32); 3] = [
    (!O_LARGEFILE, 0),
    (!(O_ACCMODE | O_LARGEFILE | O_CLOEXEC), O_CREAT),
    (!(O_LARGEFILE | O_CLOEXEC), O_WRONLY),
];
/// The same for opens that a lease would make fail: of an existing file, for writing, without blocking.
const NONBLOCKING_WRITE: [(u32, u32); 2] = {
    let mask = O_ACCMODE | O_EXCL | O_NONBLOCK | abi::O_PATH as u32;
    [(mask, O_WRONLY | O_NONBLOCK), (mask, O_RDWR | O_NONBLOCK)]
};
const AT_FDCWD: u32 = -100i32 as u32;
/// CLOCK_PROCESS_CPUTIME_ID and CLOCK_THREAD_CPUTIME_ID.
const OWN_CPU_CLOCKS: [u32; 2] = [2, 3];
/// The lowest three bits of a negative clock that is a process's or a thread's. 3 is a device's, 7 is nothing.
const OTHERS_CPU_CLOCKS: [u32; 6] = [0, 1, 2, 4, 5, 6];
const NEGATIVE: u32 = 1 << 31;
const PAGE_MASK: u32 = 4095;

/// Number and first argument of the invalid syscalls by which code that mos injects into a new
/// program calls the warden.
pub const NEEDS_STUB: (u64, u64) = (abi::SYS_GETRUSAGE, 0x006d_6f73);
pub const LIBRARIES_MAPPED: (u64, u64) = (abi::SYS_GETRUSAGE, 0x006d_6f74);

/// Whether an open may be of the program interface.
pub fn may_ask(nr: u64, args: &[u64; 6]) -> bool {
    let flags = match nr {
        abi::SYS_OPEN => args[1],
        abi::SYS_OPENAT if args[0] as u32 == AT_FDCWD => args[2],
        _ => return false,
    };
    let asks = |(mask, equals): &(u32, u32)| flags as u32 & mask == *equals;
    INTERFACE.iter().any(asks)
}

/// The directory fd and the address of the path, if a lease could make this syscall fail.
pub(crate) fn nonblocking_write(nr: u64, args: &[u64; 6]) -> Option<(i32, u64)> {
    let (directory, path, flags) = match nr {
        abi::SYS_OPEN => (AT_FDCWD, args[0], args[1]),
        abi::SYS_OPENAT => (args[0] as u32, args[1], args[2]),
        _ => return None,
    };
    let matches = |(mask, equals): &(u32, u32)| flags as u32 & mask == *equals;
    (NONBLOCKING_WRITE.iter().any(matches)).then_some((directory as i32, path))
}

/// The rules of a tree that has the program interface and sees its remote CPU time at home.
///
/// A signal interrupts a syscall until the warden has received its notification. The syscall then
/// fails with `EINTR` unless the handler has `SA_RESTART`, so no rule may be wider than necessary.
///
/// Reads of a process's own CPU clocks are allowed from these `offsets` in the vDSO, which adds
/// the remote time itself (`image::vdso::clock`). For `options`, see [`minimal_rules`].
pub fn rules(options: [bool; 4], offsets: &[usize]) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (mask, equals) in INTERFACE {
        let flags = |at: usize| Arg { at, mask, equals };
        rules.push(Rule {
            nr: abi::SYS_OPEN,
            tests: vec![flags(1)],
            verdict: Verdict::Notify,
        });
        rules.push(Rule {
            nr: abi::SYS_OPENAT,
            tests: vec![is(0, AT_FDCWD), flags(2)],
            verdict: Verdict::Notify,
        });
    }
    for (mask, equals) in NONBLOCKING_WRITE {
        for (nr, at) in [(abi::SYS_OPEN, 1), (abi::SYS_OPENAT, 2)] {
            let (tests, verdict) = (vec![Arg { at, mask, equals }], Verdict::Notify);
            rules.push(Rule { nr, tests, verdict });
        }
    }
    cpu_time(&mut rules, offsets);
    process_tracking(&mut rules, options);
    rules
}

/// The rules for `mosrun --no-intercept`: of opens and CPU time queries, only mos's own requests
/// are notified.
///
/// `options` selects further syscalls, in this order: those that cannot run remotely, process
/// creation, every `execve`, and `execve` at home.
pub fn minimal_rules(options: [bool; 4]) -> Vec<Rule> {
    let mut rules = Vec::new();
    let verdict = Verdict::Notify;
    let mut notify = |nr, tests| rules.push(Rule { nr, tests, verdict });
    notify(abi::SYS_OPEN, vec![is(3, OWN_REQUEST)]);
    // Hosts of older releases do not mark their requests. glibc never calls `open`, only `openat`.
    for (mask, equals) in INTERFACE {
        for place in PLACES {
            let flags = Arg {
                at: 1,
                mask,
                equals,
            };
            notify(abi::SYS_OPEN, vec![deputy(place), flags]);
        }
    }
    for (nr, who) in [NEEDS_STUB, LIBRARIES_MAPPED] {
        notify(nr, vec![is(0, who as u32)]);
    }
    process_tracking(&mut rules, options);
    rules
}

/// The rules for syscalls that a runtime may be able to do without.
pub(super) fn optional_features() -> Vec<Rule> {
    let wants_rings = std::env::var("UV_USE_IO_URING").as_deref() == Ok("1");
    (optional::CANDIDATES.into_iter())
        .filter(|(nr, _)| !wants_rings || *nr != optional::SYS_IO_URING_SETUP)
        .map(|(nr, args)| notify_if(nr, args))
        .collect()
}

/// The rules for the start of tracing, to which the exit trap of a summary must give way.
pub(super) fn attaching() -> Vec<Rule> {
    const PTRACE_TRACEME: u32 = 0;
    const PTRACE_ATTACH: u32 = 16;
    const PTRACE_SEIZE: u32 = 0x4206;
    [PTRACE_TRACEME, PTRACE_ATTACH, PTRACE_SEIZE]
        .map(|request| notify_if(SYS_PTRACE, &[(0, request)]))
        .into()
}

/// The rules for set_robust_list(2), which glibc calls first in the child of a fork. Notifying the fork
/// itself would let a signal make it fail, and could not hold the child.
pub(super) fn new_children() -> Vec<Rule> {
    let (nr, verdict) = (abi::SYS_SET_ROBUST_LIST, Verdict::Allow);
    let of_deputies = PLACES.into_iter().map(|place| Rule {
        nr,
        tests: vec![deputy(place)],
        verdict,
    });
    of_deputies.chain([notify_if(nr, &[])]).collect()
}

fn notify_if(nr: u64, args: &[(usize, u32)]) -> Rule {
    let tests = args.iter().map(|&(at, value)| is(at, value)).collect();
    let verdict = Verdict::Notify;
    Rule { nr, tests, verdict }
}

fn process_tracking(rules: &mut Vec<Rule>, [strict, births, spreads, stays]: [bool; 4]) {
    // A daemon's parent exits at once, so the warden can find it only by its session.
    rules.push(Rule {
        nr: abi::SYS_SETSID,
        tests: Vec::new(),
        verdict: Verdict::Notify,
    });
    if births {
        new_processes(rules);
    }
    if spreads || stays {
        programs(rules, spreads);
    }
    if strict {
        table::only_at_home().for_each(|row| home_only(rules, row));
        by_arguments(rules);
    }
}

fn programs(rules: &mut Vec<Rule>, of_deputies: bool) {
    let nr = abi::SYS_EXECVE;
    let mut add = |tests, verdict| rules.push(Rule { nr, tests, verdict });
    if !of_deputies {
        for place in PLACES {
            add(vec![deputy(place)], Verdict::Allow);
        }
    }
    add(Vec::new(), Verdict::Notify);
}

fn new_processes(rules: &mut Vec<Rule>) {
    const CLONE_THREAD: u32 = 0x1_0000;
    let process = Arg {
        at: 0,
        mask: CLONE_THREAD,
        equals: 0,
    };
    for (nr, tests) in [
        (abi::SYS_FORK, Vec::new()),
        (abi::SYS_VFORK, Vec::new()),
        (abi::SYS_CLONE, vec![process]),
        // It says in memory what it makes.
        (abi::SYS_CLONE3, Vec::new()),
    ] {
        for place in PLACES {
            let (tests, verdict) = (vec![deputy(place)], Verdict::Allow);
            rules.push(Rule { nr, tests, verdict });
        }
        let verdict = Verdict::Notify;
        rules.push(Rule { nr, tests, verdict });
    }
}

fn home_only(rules: &mut Vec<Rule>, row: &Row) {
    let nr = u64::from(row.nr);
    let mut add = |tests, verdict| rules.push(Rule { nr, tests, verdict });
    // What movers have a process do is none of its own calls.
    for place in PLACES {
        add(vec![deputy(place)], Verdict::Allow);
    }
    add(Vec::new(), Verdict::Notify);
}

fn by_arguments(rules: &mut Vec<Rule>) {
    let mut add = |nr, tests, verdict| rules.push(Rule { nr, tests, verdict });
    for (nr, tests, looked_at) in strict::LOOKS {
        if *looked_at {
            for place in PLACES {
                add(*nr, vec![deputy(place)], Verdict::Allow);
            }
        }
        let arg = |test: &Test| Arg {
            at: test.arg.into(),
            mask: test.mask,
            equals: test.value,
        };
        let verdict = match looked_at {
            true => Verdict::Notify,
            false => Verdict::Allow,
        };
        add(*nr, tests.iter().map(arg).collect(), verdict);
    }
}

fn is(at: usize, equals: u32) -> Arg {
    Arg {
        at,
        mask: !0,
        equals,
    }
}

/// The call is made from the room of stubs that begins at `place`.
fn deputy(place: u64) -> Arg {
    let mask = !((ROOM - 1) >> 32) as u32;
    Arg {
        at: CALLER_HIGH,
        mask,
        equals: (place >> 32) as u32,
    }
}

fn cpu_time(rules: &mut Vec<Rule>, offsets: &[usize]) {
    let mut add = |nr, tests, verdict| rules.push(Rule { nr, tests, verdict });
    // Without room for an answer there is nothing to be added to.
    for (nr, room) in [
        (abi::SYS_TIMES, 0),
        (abi::SYS_WAIT4, 3),
        (abi::SYS_WAITID, 4),
    ] {
        add(nr, vec![is(room, 0), is(HIGH + room, 0)], Verdict::Allow);
    }
    for nr in [
        abi::SYS_TIMES,
        abi::SYS_WAIT4,
        abi::SYS_WAITID,
        abi::SYS_GETRUSAGE,
    ] {
        // A deputy's: the host adds what was used elsewhere.
        for place in PLACES {
            add(nr, vec![deputy(place)], Verdict::Allow);
        }
        add(nr, Vec::new(), Verdict::Notify);
    }
    for place in PLACES {
        add(abi::SYS_CLOCK_GETTIME, vec![deputy(place)], Verdict::Allow);
    }
    for clock in OWN_CPU_CLOCKS {
        for offset in offsets {
            // Where a vDSO begins is up to chance, but it begins with a page.
            let caller = Arg {
                at: CALLER_LOW,
                mask: PAGE_MASK,
                equals: *offset as u32 & PAGE_MASK,
            };
            let tests = vec![is(0, clock), caller];
            add(abi::SYS_CLOCK_GETTIME, tests, Verdict::Allow);
        }
        add(abi::SYS_CLOCK_GETTIME, vec![is(0, clock)], Verdict::Notify);
    }
    for kind in OTHERS_CPU_CLOCKS {
        let test = Arg {
            at: 0,
            mask: NEGATIVE | 7,
            equals: NEGATIVE | kind,
        };
        add(abi::SYS_CLOCK_GETTIME, vec![test], Verdict::Notify);
    }
}
