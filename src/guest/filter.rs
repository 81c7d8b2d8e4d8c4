//! The guest's seccomp filter: memory, time and private futexes are its own kernel's; everything else is notified to the host.

use crate::image::Meta;
use crate::sys::seccomp::{self, Arg, CALLER_HIGH, CALLER_LOW, HIGH, Rule, Verdict};
use crate::sys::{abi, bypass};
use crate::syscall;

/// Calls that the guest's kernel makes, but of which the host must know: the signal mask changes, or files are mapped elsewhere.
const FOLLOWED: [u64; 2] = [abi::SYS_RT_SIGRETURN, abi::SYS_MREMAP];

/// Without a second argument these only ask, and the guest's kernel knows.
const ASKING: [u64; 2] = [abi::SYS_RT_SIGACTION, abi::SYS_RT_SIGPROCMASK];

const CLOCK_PROCESS_CPUTIME_ID: u32 = 2;

/// The same of guests whose common memory is open at home: these may unmap it.
const UNMAPPING: [u64; 2] = [abi::SYS_MMAP, abi::SYS_MUNMAP];

/// What a host makes in a guest by the page of code that is its own there ([`gadget`](crate::image::gadget)), and what the kernel of the guest may do for
/// it. A program that jumps there has no descriptors but of its private files and its lanes, and nothing but its own memory and handlers to change.
const OURS: [u64; 13] = [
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
    abi::SYS_RT_SIGACTION,
    abi::SYS_SET_TID_ADDRESS,
];

/// Whether the kernel of every guest makes this call without the host.
pub fn is_local(nr: u64, args: &[u64; 6]) -> bool {
    !FOLLOWED.contains(&nr) && !UNMAPPING.contains(&nr) && syscall::is_allowed(nr, args)
}

fn equal(at: usize, equals: u32) -> Arg {
    Arg {
        at,
        mask: !0,
        equals,
    }
}

/// The filter's program, ready to be installed by injection. `clock`: where the call ends by which the guest asks its own kernel for the clock of its
/// CPU time, to which it adds what was used elsewhere.
pub fn program(meta: &Meta, clock: Option<u64>) -> Vec<u8> {
    let (stub, held) = (meta.program.stub, !meta.seat.held.is_empty());
    let followed = |nr: u64| FOLLOWED.contains(&nr) || (held && UNMAPPING.contains(&nr));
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
        .filter(|rule| !followed(u64::from(rule.nr)))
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
    rules.extend(own_clock);
    rules.extend(ASKING.map(|nr| Rule {
        nr,
        tests: vec![equal(1, 0), equal(HIGH + 1, 0)],
        verdict: Verdict::Allow,
    }));
    let low = Arg {
        mask: !(abi::PAGE as u32 - 1),
        ..equal(CALLER_LOW, stub as u32)
    };
    let from_ours = |nr| Rule {
        nr,
        tests: vec![low, equal(CALLER_HIGH, (stub >> 32) as u32)],
        verdict: Verdict::Allow,
    };
    rules.extend(OURS.map(from_ours));
    // Rules are tried in their order, and these calls are in a hurry. With other flags, a socket that has ended could be connected anew.
    let mut sends = from_ours(abi::SYS_SENDTO);
    sends.tests.push(Arg {
        mask: !abi::MSG_DONTWAIT as u32,
        ..equal(3, abi::MSG_NOSIGNAL as u32)
    });
    rules.splice(
        ..0,
        [sends]
            .into_iter()
            .chain([abi::SYS_RECVFROM, abi::SYS_SENDFILE].map(from_ours)),
    );
    if meta.seat.private {
        rules.splice(..0, bypass::CALLS.map(from_ours));
    }
    // Calls of 32-bit programs (`int 0x80`) are notified too: the host brings the process home for them.
    seccomp::program(&rules, Verdict::Notify, Verdict::Notify)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is installed from one page.
    #[test]
    fn the_longest_one_has_room() {
        let mut meta = Meta::default();
        meta.seat.private = true;
        let len = program(&meta, Some(1)).len() as u64;
        assert!(len + 16 <= abi::PAGE, "{len}");
    }
}
