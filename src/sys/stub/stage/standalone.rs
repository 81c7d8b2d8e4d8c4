//! The crate root of the second stage as it runs in a deputy. `access.s` is its caller.

#![no_std]
// The modules also have the host's side of each format.
#![allow(dead_code)]

#[path = "../layout.rs"]
mod layout;
#[path = "mod.rs"]
mod stage;

use stage::request::Header;
use stage::{Answer, Fault, ListEntry, Machine};

// The entry points, and the functions that the compiler may call.
core::arch::global_asm!(
    ".pushsection .entries, \"ax\"",
    "jmp {serve}",
    ".org {list_entry}",
    "jmp {run_list}",
    ".org {save_entry}",
    "jmp {save_reply}",
    ".org {await_entry}",
    "jmp {await_mover}",
    ".globl memset, memcpy",
    "memset: mov r8, rdi; mov eax, esi; mov rcx, rdx; rep stosb; mov rax, r8; ret",
    "memcpy: mov rax, rdi; mov rcx, rdx; rep movsb; ret",
    ".popsection",
    serve = sym serve,
    run_list = sym run_list,
    save_reply = sym stage::Base::save_reply,
    await_mover = sym stage::Base::await_mover,
    save_entry = const layout::STAGE_SAVE - layout::STAGE,
    await_entry = const layout::STAGE_AWAIT - layout::STAGE,
    list_entry = const layout::STAGE_LIST - layout::STAGE,
);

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

unsafe extern "C" fn run_list(list: *mut ListEntry) {
    // SAFETY: the list comes from the deputy's owner.
    unsafe { stage::run_list(list) }
}
