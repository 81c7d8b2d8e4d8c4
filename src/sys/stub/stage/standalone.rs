//! The crate root of the second stage as it runs in a deputy. `access.s` is its caller.

#![no_std]
// The modules also have the host's side of each format.
#![allow(dead_code)]

#[path = "../layout.rs"]
mod layout;
#[path = "mod.rs"]
mod stage;

use stage::request::Header;
use stage::{Answer, Fault, Machine};

// The entry points.
core::arch::global_asm!(
    ".pushsection .entries, \"ax\"",
    ".globl entries",
    "entries: jmp {serve}",
    ".org {list_entry}",
    "jmp {run_list}",
    ".org {save_entry}",
    "jmp {save_reply}",
    ".org {await_entry}",
    "jmp {await_mover}",
    ".popsection",
    serve = sym serve,
    run_list = sym stage::run_list,
    save_reply = sym stage::Base::save_reply,
    await_mover = sym stage::Base::await_mover,
    save_entry = const layout::STAGE_SAVE - layout::STAGE,
    await_entry = const layout::STAGE_AWAIT - layout::STAGE,
    list_entry = const layout::STAGE_LIST - layout::STAGE,
);

// The functions of the C library that the compiler and `core` may call, and those for unwinding, which
// never happens.
core::arch::global_asm!(include_str!("runtime.s"));

/// A return would repeat or skip an effect, and a trap could enter a signal handler that returns.
#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    const SYS_WRITE: u64 = 1;
    const SYS_GETPID: u64 = 39;
    const SYS_KILL: u64 = 62;
    const SYS_EXIT_GROUP: u64 = 231;
    const SIGKILL: u64 = 9;
    const TEXT: &str = "mosrun: a process is killed: internal error in its stub\n";
    // SAFETY: these syscalls write no memory.
    let call = |nr, a, b, c| unsafe { stage::syscall(nr, [a, b, c, 0, 0, 0]) };
    call(SYS_WRITE, 2, TEXT.as_ptr() as u64, TEXT.len() as u64);
    call(SYS_KILL, call(SYS_GETPID, 0, 0, 0) as u64, SIGKILL, 0);
    // The first process of a pid namespace cannot kill itself.
    loop {
        call(SYS_EXIT_GROUP, 128 + SIGKILL, 0, 0);
    }
}

#[repr(C)]
struct Accessed {
    value: u64,
    has_faulted: u64,
}

type Access = extern "C" fn(u64, u64, u64) -> Accessed;
/// Takes the first words of a [`Header`].
type Abortable = extern "C" fn(&[u64; 8]) -> i64;

struct Stub {
    flags: u64,
    channel_fd: i32,
    abortable: Abortable,
    copy: Access,
    compare_exchange: Access,
}

impl Accessed {
    fn checked(self) -> Result<u64, Fault> {
        (self.has_faulted == 0).then_some(self.value).ok_or(Fault)
    }
}

impl Machine for Stub {
    fn abortable(&self, nr: u64, [a, b, c, d, e, f]: [u64; 6]) -> i64 {
        (self.abortable)(&[self.flags, nr, a, b, c, d, e, f])
    }

    fn copy(&self, to: u64, from: u64, len: u64) -> Result<(), Fault> {
        (self.copy)(to, from, len).checked().map(drop)
    }

    fn compare_exchange(&self, address: u64, expected: u64, new: u64) -> Result<u64, Fault> {
        (self.compare_exchange)(address, expected, new).checked()
    }

    fn channel_fd(&self) -> i32 {
        self.channel_fd
    }
}

unsafe extern "C" fn serve(
    header: &Header,
    channel_fd: i32,
    abortable: Abortable,
    copy: Access,
    compare_exchange: Access,
) -> Answer {
    let stub = Stub {
        flags: header.flags,
        channel_fd,
        abortable,
        copy,
        compare_exchange,
    };
    // SAFETY: the request comes from the deputy's owner.
    unsafe { stage::serve(&stub, header) }
}
