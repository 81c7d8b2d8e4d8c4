//! The guest's seccomp filter. Anonymous memory, clocks and private futexes are local; everything
//! else is intercepted.

use std::ops::Range;
use std::sync::OnceLock;

use crate::guest::host::Syscall;
use crate::guest::host::traced::{self, PARK};
use crate::image::Meta;
use crate::image::capture::copies;
use crate::image::format::ranges;
use crate::sys::ptrace::SeccompStop;
use crate::sys::seccomp::{self, Arg, CALLER_HIGH, CALLER_LOW, HIGH, Rule, Verdict};
use crate::sys::{abi, bypass};
use crate::syscall;
use crate::wire::channel::ROOM;

/// Local syscalls that the host must see, because they change the signal mask, move mappings or
/// reveal the CPU number.
const TRACKED: [u64; 4] = [
    abi::SYS_GETCPU,
    abi::SYS_RSEQ,
    abi::SYS_RT_SIGRETURN,
    abi::SYS_MREMAP,
];

/// Local syscalls whose addresses are in memory, where the filter cannot compare them with those of
/// forwarded mappings.
const INDIRECT: [u64; 3] = [
    abi::SYS_SIGALTSTACK,
    abi::SYS_FUTEX_WAITV,
    abi::SYS_FUTEX_REQUEUE,
];

/// The rules of this host's filter, apart from those for forwarded mappings.
static RULES: OnceLock<Vec<Rule>> = OnceLock::new();

static WATCHED: OnceLock<Vec<ranges::Range>> = OnceLock::new();

static INTERCEPTS_CLOCKS: OnceLock<bool> = OnceLock::new();

/// The clocks that differ between nodes.
pub(crate) const MONOTONIC_CLOCKS: [i32; 4] = [
    libc::CLOCK_MONOTONIC,
    libc::CLOCK_MONOTONIC_RAW,
    libc::CLOCK_MONOTONIC_COARSE,
    libc::CLOCK_BOOTTIME,
];

/// Local if their second argument is null.
const QUERIES: [u64; 2] = [abi::SYS_RT_SIGACTION, abi::SYS_RT_SIGPROCMASK];

const CLOCK_PROCESS_CPUTIME_ID: u32 = 2;

/// Always intercepted if the guest has shared memory open at home.
const UNMAPPING: [u64; 2] = [abi::SYS_MMAP, abi::SYS_MUNMAP];

/// Allowed from the host's code page in the guest. A program that jumps there can affect only its
/// own memory, handlers and local fds.
const INJECTED: [u64; 15] = [
    abi::SYS_SIGALTSTACK,
    abi::SYS_MMAP,
    abi::SYS_MUNMAP,
    abi::SYS_MREMAP,
    abi::SYS_MADVISE,
    abi::SYS_MSEAL,
    abi::SYS_PRCTL,
    abi::SYS_CLOSE,
    abi::SYS_CLOSE_RANGE,
    abi::SYS_EXECVEAT,
    abi::SYS_PKEY_ALLOC,
    abi::SYS_PKEY_FREE,
    abi::SYS_RSEQ,
    abi::SYS_RT_SIGACTION,
    abi::SYS_SET_TID_ADDRESS,
];

/// Whether this syscall is local in every guest, unless it uses forwarded memory.
pub fn is_local(nr: u64, args: &[u64; 6]) -> bool {
    !TRACKED.contains(&nr) && !UNMAPPING.contains(&nr) && syscall::is_allowed(nr, args)
}

/// Where new mappings of data are placed, since the filter cannot be changed.
pub(crate) fn shm_window(stub: u64) -> Range<u64> {
    stub + ROOM..stub + ROOM + (64 << 30)
}

/// Whether a syscall was intercepted only because it might use forwarded memory or a monotonic clock.
pub(crate) fn allows(call: &Syscall) -> bool {
    let holds = |test: &Arg| {
        let word = match test.at {
            CALLER_LOW => call.ip(),
            CALLER_HIGH => call.ip() >> 32,
            at => call.args[at % HIGH] >> (at / HIGH * 32),
        };
        word as u32 & test.mask == test.equals
    };
    let mut rules = RULES.get().into_iter().flatten();
    INDIRECT.contains(&call.nr) || rules.any(|it| it.nr == call.nr && it.tests.iter().all(holds))
}

/// Where this host's filter intercepts every `munmap`.
pub(crate) fn watched() -> &'static [ranges::Range] {
    WATCHED.get().map_or(&[], Vec::as_slice)
}

fn watched_ranges(meta: &Meta) -> Vec<Range<u64>> {
    let window = shm_window(meta.program.stub);
    let forwarded = meta.program.areas.iter().filter(|area| area.is_forwarded());
    let all = forwarded
        .map(|area| (area.start, area.end))
        .chain(copies::data_ranges(&meta.program.areas))
        .chain([(window.start, window.end)]);
    let all = ranges::sorted(all.collect());
    WATCHED.get_or_init(|| all.clone());
    Vec::from_iter(all.into_iter().map(|(start, end)| start..end))
}

fn equal(at: usize, equals: u32) -> Arg {
    Arg {
        at,
        mask: !0,
        equals,
    }
}

/// Builds the BPF program. `clock` is the address from which the patched vDSO reads the process CPU
/// clock.
pub fn program(meta: &Meta, clock: Option<u64>) -> Vec<u8> {
    program_for(meta, clock, false)
}

/// The same for a host that may have to take recovery points, or to emulate the monotonic clocks.
pub(crate) fn program_for(meta: &Meta, clock: Option<u64>, emulates_clocks: bool) -> Vec<u8> {
    let mut rules = local_rules(meta, clock);
    RULES.get_or_init(|| rules.clone());
    INTERCEPTS_CLOCKS.get_or_init(|| emulates_clocks);
    if emulates_clocks {
        add_clock_rules(&mut rules);
    }
    // 32-bit syscalls are intercepted too, and force the process home.
    let [mut native, mut foreign] = [Verdict::Notify; 2];
    if traced::is_enabled() {
        [native, foreign] = SeccompStop::VERDICTS;
        rules.push(Rule {
            nr: PARK.0,
            tests: vec![equal(0, PARK.1 as u32)],
            verdict: Verdict::Notify,
        });
    }
    let mut code = seccomp::program(&rules, native, foreign);
    let (args, watched) = (syscall::addresses::ARGS, watched_ranges(meta));
    seccomp::addresses::catch(&mut code, args, &watched, meta.program.stub, native);
    code
}

/// Whether this host's guests lack the time namespace that they need.
pub(crate) fn intercepts_clocks() -> bool {
    INTERCEPTS_CLOCKS.get() == Some(&true)
}

/// Removes from the local syscalls those that read a monotonic clock or may have a deadline on one.
fn add_clock_rules(rules: &mut Vec<Rule>) {
    let selector = |rule: &Rule| rule.tests.first().map_or(-1, |test| test.equals as i32);
    rules.retain_mut(|rule| match rule.nr {
        abi::SYS_CLOCK_GETTIME => !MONOTONIC_CLOCKS.contains(&selector(rule)),
        abi::SYS_FUTEX if selector(rule) == libc::FUTEX_WAIT_BITSET => {
            rule.tests.extend([equal(3, 0), equal(HIGH + 3, 0)]);
            true
        }
        nr => nr != abi::SYS_FUTEX_WAIT,
    });
    let real_time = (libc::FUTEX_WAIT_BITSET | libc::FUTEX_CLOCK_REALTIME) as u32;
    rules.push(Rule {
        nr: abi::SYS_FUTEX,
        tests: vec![Arg {
            mask: !libc::FUTEX_PRIVATE_FLAG as u32,
            ..equal(1, real_time)
        }],
        verdict: Verdict::Allow,
    });
}

fn local_rules(meta: &Meta, clock: Option<u64>) -> Vec<Rule> {
    let (stub, has_shared_memory_fds) = (meta.program.stub, !meta.seat.held.is_empty());
    let is_tracked = |nr: u64| {
        INDIRECT.contains(&nr)
            || TRACKED.contains(&nr)
            || (has_shared_memory_fds && UNMAPPING.contains(&nr))
    };
    let own_clock = clock.map(|at| Rule {
        nr: abi::SYS_CLOCK_GETTIME,
        tests: vec![
            equal(0, CLOCK_PROCESS_CPUTIME_ID),
            equal(CALLER_LOW, at as u32),
            equal(CALLER_HIGH, (at >> 32) as u32),
        ],
        verdict: Verdict::Allow,
    });
    let mut rules: Vec<Rule> = syscall::filter_rules()
        .into_iter()
        .filter(|rule| !is_tracked(u64::from(rule.nr)))
        .map(|rule| Rule {
            nr: u64::from(rule.nr),
            tests: rule
                .tests
                .iter()
                .map(|test| Arg {
                    at: test.arg as usize,
                    mask: test.mask,
                    equals: test.value,
                })
                .collect(),
            verdict: Verdict::Allow,
        })
        .collect();
    // Allocators unmap whole pages, whereas dlclose(3) passes the exact size of a library.
    for rule in rules.iter_mut().filter(|rule| rule.nr == abi::SYS_MUNMAP) {
        rule.tests.push(Arg {
            mask: abi::PAGE as u32 - 1,
            ..equal(1, 0)
        });
    }
    rules.extend(own_clock);
    rules.extend(QUERIES.map(|nr| Rule {
        nr,
        tests: vec![equal(1, 0), equal(HIGH + 1, 0)],
        verdict: Verdict::Allow,
    }));
    let low = Arg {
        mask: !(abi::PAGE as u32 - 1),
        ..equal(CALLER_LOW, stub as u32)
    };
    let from_host_page = |nr| Rule {
        nr,
        tests: vec![low, equal(CALLER_HIGH, (stub >> 32) as u32)],
        verdict: Verdict::Allow,
    };
    rules.extend(INJECTED.map(from_host_page));
    // These rules come first for speed. Other flags could reconnect a closed socket.
    let mut sends = from_host_page(abi::SYS_SENDTO);
    sends.tests.push(Arg {
        mask: !abi::MSG_DONTWAIT as u32,
        ..equal(3, abi::MSG_NOSIGNAL as u32)
    });
    rules.splice(
        ..0,
        [sends]
            .into_iter()
            .chain([abi::SYS_RECVFROM, abi::SYS_SENDFILE, abi::SYS_WRITE].map(from_host_page)),
    );
    if meta.seat.private {
        rules.splice(..0, bypass::CALLS.map(from_host_page));
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Area;
    use crate::image::capture::forwarded;
    use crate::image::format::gadget;
    use crate::wire::channel::STUB_SIZE;

    #[test]
    fn the_longest_filter_fits_in_its_room() {
        let mut meta = Meta::default();
        meta.seat.private = true;
        meta.program.areas.extend((1..100).map(|n| Area {
            start: n * n * abi::PAGE,
            end: (n * n + 1) * abi::PAGE,
            file: Some(forwarded::placeholder()),
            ..Area::default()
        }));
        let len = program(&meta, Some(1)).len() as u64;
        assert!(len + 16 <= STUB_SIZE - gadget::TIMES, "{len}");
    }
}
