//! Memory: almost all of it is the guest's own.

use crate::syscall::plan::HostCall;
use crate::syscall::row::{Row, Test, fwd, gone, home, host, local, own};
use crate::syscall::shape::Arg::*;
use crate::syscall::shape::Own;

/// The flags of mmap: anonymous, private; no huge pages, not locked, not growing.
const ANONYMOUS: &[&[Test]] = &[&[Test {
    arg: 3,
    mask: 0x4_212f,
    value: 0x22,
}]];

const fn advice(value: u32) -> [Test; 1] {
    [Test {
        arg: 2,
        mask: u32::MAX,
        value,
    }]
}

/// Advice that leaves no mark, and drops nothing of a file's: normal, random, sequential, willneed, free, hugepage,
/// nohugepage, cold, pageout, populate for reading and for writing, collapse.
const ADVICE: &[&[Test]] = &[
    &advice(0),
    &advice(1),
    &advice(2),
    &advice(3),
    &advice(8),
    &advice(14),
    &advice(15),
    &advice(20),
    &advice(21),
    &advice(22),
    &advice(23),
    &advice(25),
];

/// Advice that drops contents: dontneed, the same for locked pages.
pub const DROPS: [u64; 2] = [4, 24];

const OWN_PAGES: &[&[Test]] = &[&[Test {
    arg: 0,
    mask: u32::MAX,
    value: 0,
}]];

const fn barrier(value: u32) -> [Test; 1] {
    [Test {
        arg: 0,
        mask: u32::MAX,
        value,
    }]
}

/// All but registrations: query, the barriers themselves, and what is registered.
const BARRIERS: &[&[Test]] = &[
    &barrier(0),
    &barrier(1),
    &barrier(1 << 1),
    &barrier(1 << 3),
    &barrier(1 << 5),
    &barrier(1 << 7),
    &barrier(1 << 9),
];

const KEYS: &str = "keys are mirrored at home";
const LOCKED: &str = "locked memory";
const LOCKS: &str = "locked at home when the process returns; migrates home above 8 MiB";

#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    host(9, "mmap", HostCall::MapFile).local_if(ANONYMOUS).note("the host maps files; shared memory stays at home, and accesses are forwarded"),
    local(10, "mprotect"),
    local(11, "munmap"),
    local(12, "brk"),
    local(25, "mremap"),
    local(26, "msync"),
    local(27, "mincore"),
    host(28, "madvise", HostCall::Advise).local_if(ADVICE).note("persistent advice also applies at home"),
    host(149, "mlock", HostCall::Lock).note(LOCKS),
    host(150, "munlock", HostCall::Lock).note(LOCKS),
    home(151, "mlockall", LOCKED),
    home(152, "munlockall", LOCKED),
    gone(134, "uselib"),
    home(216, "remap_file_pages", "non-linear file mapping"),
    local(237, "mbind"),
    local(238, "set_mempolicy"),
    local(239, "get_mempolicy"),
    own(256, "migrate_pages", Own::MigratePages).note("applies to the home process"),
    home(279, "move_pages", "NUMA page placement").local_if(OWN_PAGES),
    home(323, "userfaultfd", "userfaultfd"),
    home(324, "membarrier", "registration for memory barriers").local_if(BARRIERS).note("a guest inherits the registration of its home process"),
    host(325, "mlock2", HostCall::Lock).note(LOCKS),
    local(329, "pkey_mprotect"),
    host(330, "pkey_alloc", HostCall::Key).note(KEYS),
    host(331, "pkey_free", HostCall::Key).note(KEYS),
    fwd(319, "memfd_create", &[Str(250)]),
    home(447, "memfd_secret", "secret memory"),
    local(450, "set_mempolicy_home_node"),
    home(453, "map_shadow_stack", "shadow stack"),
    host(462, "mseal", HostCall::Seal).note("sealed at home when the process returns"),
];
