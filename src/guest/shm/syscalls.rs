//! Finds out how a syscall uses forwarded memory.

use std::cell::Cell;

use crate::guest::forward::home_layout;
use crate::guest::host::Syscall;
use crate::guest::shm::futex;
use crate::guest::task::{Current, ForwardedMaps};
use crate::sys::abi::*;
use crate::sys::mem::word64;
use crate::syscall::{self, Fault, GuestMemory, MappedMemory, Plan, addresses, fork};
use crate::wire::channel::{BIG, BIG_SIZE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    None,
    Futex,
    /// It changes or synchronizes a mapping.
    Mapping,
    /// Its data is there, and the host need not look at that.
    Buffer,
    /// Completes "uses … on shared memory".
    Unsupported(&'static str),
}

/// Syscalls whose buffers the host accesses only through [`Current::full_memory`].
#[rustfmt::skip]
const OPAQUE: &[u64] = &[
    SYS_READ, SYS_READV, SYS_PREAD64, SYS_PREADV, SYS_PREADV2, SYS_RECVFROM, SYS_RECVMSG,
    SYS_WRITE, SYS_WRITEV, SYS_PWRITE64, SYS_PWRITEV, SYS_PWRITEV2, SYS_SENDTO, SYS_SENDMSG,
    SYS_FSTAT, SYS_STAT, SYS_LSTAT, SYS_NEWFSTATAT, SYS_STATX, SYS_ACCESS, SYS_FACCESSAT,
    SYS_MSGSND, SYS_MSGRCV, SYS_SEMOP, SYS_PIPE, SYS_PIPE2,
];
/// Those of them whose second argument holds further pointers.
#[rustfmt::skip]
const VECTORED: &[u64] = &[
    SYS_READV, SYS_PREADV, SYS_PREADV2, SYS_RECVMSG,
    SYS_WRITEV, SYS_PWRITEV, SYS_PWRITEV2, SYS_SENDMSG,
];

pub fn classify(current: &mut Current, call: &Syscall) -> Use {
    let maps = current.forwarded_maps();
    if maps.is_empty() {
        return Use::None;
    }
    if let Some(operation) = syscall::futex::operation(call.nr, &call.args) {
        return futex::classify(current, call, operation);
    }
    let [first, _, third, flags, fifth, _] = call.args;
    let is_direct = addresses::of(call.nr, call.args).any(|(at, len)| maps.overlaps(at, len));
    let is_used = match call.nr {
        SYS_SHMDT => return Use::Mapping,
        SYS_MUNMAP | SYS_MPROTECT | SYS_MSYNC | SYS_MADVISE | SYS_GETRANDOM if is_direct => {
            return Use::Mapping;
        }
        SYS_MMAP => is_direct && flags & MAP_FIXED != 0,
        SYS_MREMAP => flags & MREMAP_FIXED != 0 && maps.overlaps(fifth, third),
        _ if is_direct => true,
        SYS_SIGALTSTACK => {
            let stack = current.memory().read_vec(first, 24);
            stack.is_ok_and(|stack| maps.overlaps(word64(&stack, 0), word64(&stack, 16)))
        }
        SYS_CLONE3 if maps.contains(first) => true,
        SYS_CLONE | SYS_CLONE3 => clone_uses(current, call),
        nr if OPAQUE.contains(&nr) && !VECTORED.contains(&nr) && !may_reach(maps, call) => false,
        nr if has_buffer(current, call) => {
            let descriptor = current.fds().get(call.fd());
            let is_at_home = !current.image().seat.private
                && (descriptor.is_at_home() || descriptor.stream().is_some());
            if OPAQUE.contains(&nr) && is_at_home {
                return Use::Buffer;
            }
            true
        }
        _ => false,
    };
    match is_used {
        true => Use::Unsupported("an unsupported syscall"),
        false => Use::None,
    }
}

/// A quick test for syscalls whose buffers are small or are followed by their length.
fn may_reach(maps: &ForwardedMaps, call: &Syscall) -> bool {
    let mut args = call.args.into_iter();
    maps.overlaps(call.args[1], call.args[2]) || args.any(|arg| maps.overlaps(arg, PAGE))
}

fn clone_uses(current: &Current, call: &Syscall) -> bool {
    fork::parse(call.nr, &call.args, &current.memory()).is_ok_and(|it| {
        let stack = it.stack.wrapping_sub(1);
        let addresses = [stack, it.parent_tid, it.child_tid, it.pidfd];
        addresses
            .iter()
            .any(|at| current.forwarded_maps().contains(*at))
    })
}

/// Packs the syscall without sending it, to see which memory that takes.
fn has_buffer(current: &mut Current, call: &Syscall) -> bool {
    let mut home = home_layout(current, call);
    home.big = Some((home.stub + BIG, BIG_SIZE));
    let maps = current.forwarded_maps();
    let probe = Probe {
        local: current.memory(),
        maps,
        is_hit: Cell::new(false),
    };
    let plan = match call.is_exec() {
        true => syscall::plan_exec(call.nr, call.args, &probe, &home),
        false => syscall::forward(call.nr, call.args, &probe, &home, 0),
    };
    let is_hit = |(at, len)| maps.overlaps(at, len);
    probe.is_hit.get() || matches!(plan, Plan::Forward(it) if it.unpack.outputs().any(is_hit))
}

struct Probe<'a> {
    local: MappedMemory,
    maps: &'a ForwardedMaps,
    is_hit: Cell<bool>,
}

impl GuestMemory for Probe<'_> {
    fn read(&self, address: u64, buffer: &mut [u8]) -> Result<(), Fault> {
        if self.maps.overlaps(address, buffer.len() as u64) {
            self.is_hit.set(true);
        }
        self.local.read(address, buffer)
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), Fault> {
        Err(Fault)
    }
}
