//! The address arguments of syscalls that a guest's kernel or its host may serve. Those of
//! forwarded syscalls are in the table's shapes.

use crate::sys::abi::*;
use crate::sys::seccomp::addresses::AddressArg;

const fn pointer(index: usize, syscalls: &'static [u64]) -> AddressArg {
    AddressArg {
        index,
        has_len: false,
        syscalls,
    }
}

#[rustfmt::skip]
pub const ARGS: &[AddressArg] = &[
    AddressArg {
        index: 0,
        has_len: true,
        syscalls: &[
            SYS_MMAP, SYS_MUNMAP, SYS_MPROTECT, SYS_PKEY_MPROTECT, SYS_MSYNC, SYS_MINCORE,
            SYS_MADVISE, SYS_MBIND, SYS_MSEAL, SYS_GETRANDOM,
        ],
    },
    pointer(0, &[
        SYS_FUTEX, SYS_FUTEX_WAIT, SYS_FUTEX_WAKE, SYS_GETTIMEOFDAY, SYS_TIME, SYS_GETCPU, SYS_RSEQ,
        SYS_SET_ROBUST_LIST, SYS_SET_TID_ADDRESS, SYS_SIGALTSTACK, SYS_GET_MEMPOLICY,
    ]),
    pointer(1, &[
        SYS_CLOCK_GETTIME, SYS_CLOCK_GETRES, SYS_GETTIMEOFDAY, SYS_GETCPU, SYS_SIGALTSTACK,
        SYS_GET_ROBUST_LIST, SYS_ARCH_PRCTL, SYS_GET_MEMPOLICY, SYS_SET_MEMPOLICY,
    ]),
    pointer(2, &[
        SYS_RT_SIGACTION, SYS_RT_SIGPROCMASK, SYS_GET_ROBUST_LIST, SYS_MINCORE, SYS_MOVE_PAGES,
    ]),
    pointer(3, &[SYS_FUTEX, SYS_MBIND, SYS_GET_MEMPOLICY, SYS_MOVE_PAGES]),
    pointer(4, &[SYS_FUTEX, SYS_FUTEX_WAIT, SYS_MOVE_PAGES]),
];

/// The start and length of each address argument of a syscall.
pub fn of(nr: u64, args: [u64; 6]) -> impl Iterator<Item = (u64, u64)> {
    let own = ARGS.iter().filter(move |arg| arg.syscalls.contains(&nr));
    own.map(move |arg| {
        let len = if arg.has_len { args[arg.index + 1] } else { 1 };
        (args[arg.index], len)
    })
}
