//! The stub's code. It runs anywhere: everything is relative to `r15`, its base. FS and GS are the program's and not touched.
//!
//! Signals: the handler queues the `siginfo`. If it has interrupted the way into the receive or into an abortable call, between
//! the look at the queue and the `syscall` instruction (inclusive: the kernel goes back to it to restart a call), it moves the
//! interrupted `rip`, so that the queue is looked at again, or the call is not made. So no signal is slept over.
//! A call that a signal interrupts inside the kernel returns `-EINTR`, as the mirrored actions have no `SA_RESTART`.
//!
//! While there is a way back, signals that were sent are kept too, as many as there is room for, and a rollback makes all of
//! them pending again.
//!
//! Registers in the loop: `rbx` the request (in the staging area), and while it is served, as a call may overwrite the
//! staging area behind the header: `r12` flags, `r13` out_ptr, `r14` out_fixed, `rbp` out_max.

use std::arch::global_asm;
use std::mem::offset_of;

use super::data::{self, Page, QUEUE, QUEUED_LEN};
use super::layout;
use super::stage::journal;

unsafe extern "C" {
    static mos_stub_begin: u8;
    static mos_stub_end: u8;
    static mos_stub_rest: u8;
    static mos_stub_rest_cut: u8;
    static mos_stub_rest_made: u8;
    static mos_stub_rest_whole: u8;
    static mos_stub_rest_end: u8;
    static mos_stub_timed_over: u8;
    static mos_stub_timed: u8;
    static mos_stub_timed_call: u8;
    static mos_stub_timed_made: u8;
    static mos_stub_timed_end: u8;
    static mos_stub_ipc_wait: u8;
    static mos_stub_ipc_wait_end: u8;
    #[cfg(test)]
    static mos_stub_call_end: u8;
    #[cfg(test)]
    static mos_stub_plain_end: u8;
}

/// The assembled code.
pub(super) fn bytes() -> &'static [u8] {
    let (begin, end) = (&raw const mos_stub_begin, &raw const mos_stub_end);
    // SAFETY: the symbols bound one piece of code in this binary's text, which is never written.
    unsafe { std::slice::from_raw_parts(begin, end as usize - begin as usize) }
}

/// Where a symbol is in the code.
fn offset(symbol: *const u8) -> u64 {
    symbol as u64 - (&raw const mos_stub_begin) as u64
}

/// Offsets in the code that makes the rest of a transfer ([`super::rest`]).
pub(super) struct RestCode {
    /// Its call.
    pub begin: u64,
    /// What is done where that has moved nothing.
    pub cut: u64,
    /// What adds up where it has.
    pub made: u64,
    /// `rax` is the result of the program's call.
    pub whole: u64,
    pub end: u64,
}

pub(super) fn rest() -> RestCode {
    RestCode {
        begin: offset(&raw const mos_stub_rest),
        cut: offset(&raw const mos_stub_rest_cut),
        made: offset(&raw const mos_stub_rest_made),
        whole: offset(&raw const mos_stub_rest_whole),
        end: offset(&raw const mos_stub_rest_end),
    }
}

/// Offsets in the code that makes a call with the time that is left of it ([`super::timed`]).
pub(super) struct TimedCode {
    /// What is done when that is over.
    pub over: u64,
    /// The wait for a socket.
    pub ready: u64,
    /// The call.
    pub call: u64,
    /// It has its result.
    pub made: u64,
    pub end: u64,
}

pub(super) fn timed() -> TimedCode {
    TimedCode {
        over: offset(&raw const mos_stub_timed_over),
        ready: offset(&raw const mos_stub_timed),
        call: offset(&raw const mos_stub_timed_call),
        made: offset(&raw const mos_stub_timed_made),
        end: offset(&raw const mos_stub_timed_end),
    }
}

/// The offsets of the code of [`super::ipc_wait`], which starts with its syscall.
pub(super) fn ipc_wait() -> std::ops::Range<u64> {
    offset(&raw const mos_stub_ipc_wait)..offset(&raw const mos_stub_ipc_wait_end)
}

/// Where the `syscall` instructions of abortable and of other calls ended up.
#[cfg(test)]
pub(super) fn call_ends() -> [u64; 2] {
    [&raw const mos_stub_call_end, &raw const mos_stub_plain_end].map(offset)
}

const fn at(field: usize) -> u64 {
    layout::DATA + field as u64
}

/// What is received at once, so that most requests need no second receive.
const FIRST: u64 = layout::REQUEST_LEN as u64 + (64 << 10);
const _: () = assert!(FIRST <= layout::STAGING_SIZE);

// A host writes the stubs of new threads, while the handler and the mover are of the home node's
// release. The offsets that those two know must therefore never change.
const REST_BEGIN: u64 = 0x95d;
const ACCESS_BEGIN: u64 = 0xa26;
const ACCESS_FAULT: u64 = 0xac5;

global_asm!(
    include_str!("serve.s"),
    include_str!("move.s"),
    include_str!("signals.s"),
    include_str!("rest.s"),
    include_str!("timed.s"),
    include_str!("access.s"),
    include_str!("life.s"),
    stage = const layout::STAGE,
    stage_list = const layout::STAGE_LIST,
    stage_save = const layout::STAGE_SAVE,
    stage_await = const layout::STAGE_AWAIT,
    journaled = const journal::JOURNALED,
    journal_fd = const journal::FD - journal::DECIDED,
    rest_begin = const REST_BEGIN,
    access_begin = const ACCESS_BEGIN,
    access_fault = const ACCESS_FAULT,
    access = const layout::ACCESS,
    sigbus = const libc::SIGBUS,
    sigsegv = const libc::SIGSEGV,
    si_code = const crate::sys::abi::SI_CODE,
    channel = const at(offset_of!(Page, channel)),
    wanted = const at(offset_of!(Page, wanted)),
    rollback = const at(offset_of!(Page, rollback)),
    mask = const at(offset_of!(Page, mask)),
    masked = const at(offset_of!(Page, masked)),
    decided = const at(offset_of!(Page, decided)),
    decision = const at(offset_of!(Page, decision)),
    undecided = const data::UNDECIDED,
    committed = const data::COMMITTED,
    rolling_back = const data::ROLLING_BACK,
    rolled_back = const data::ROLLED_BACK,
    dying = const data::DYING,
    final = const layout::FINAL,
    at_home = const layout::AT_HOME,
    fallen_back = const data::FALLEN_BACK,
    stub_size = const layout::STUB_SIZE,
    kept = const at(offset_of!(Page, kept)),
    head = const at(offset_of!(Page, head)),
    tail = const at(offset_of!(Page, tail)),
    answer = const at(offset_of!(Page, answer)),
    iov = const at(offset_of!(Page, iov)),
    message = const at(offset_of!(Page, message)),
    address_len = const at(offset_of!(Page, address_len)),
    greeting_len = const at(offset_of!(Page, greeting_len)),
    spare = const at(offset_of!(Page, spare)),
    opened = const at(offset_of!(Page, opened)),
    parked = const at(offset_of!(Page, parked)),
    parking = const layout::PARKING,
    landing = const at(offset_of!(Page, landing)),
    together = const at(offset_of!(Page, together)),
    rest_open = const at(offset_of!(Page, rest.open)),
    restart_code = const at(offset_of!(Page, rest.unused)),
    rest_part = const at(offset_of!(Page, rest.part)),
    rest_rsi = const at(offset_of!(Page, rest.rsi)),
    rest_rdx = const at(offset_of!(Page, rest.rdx)),
    rest_next = const at(offset_of!(Page, rest.next)),
    rest_rdi = const at(offset_of!(Page, rest.rdi)),
    rest_r10 = const at(offset_of!(Page, rest.r10)),
    rest_r8 = const at(offset_of!(Page, rest.r8)),
    rest_nr = const at(offset_of!(Page, rest.nr)),
    stack_top = const layout::STACK_TOP,
    fell_back = const layout::FELL_BACK,
    lost_len = const offset_of!(Page, lost_len) as i64 - offset_of!(Page, decided) as i64,
    serving = const at(offset_of!(Page, serving)),
    address = const at(offset_of!(Page, address)),
    greeting = const at(offset_of!(Page, greeting)),
    lost = const offset_of!(Page, lost) - offset_of!(Page, decided),
    saved = const at(offset_of!(Page, saved)),
    slots = const at(offset_of!(Page, queue)),
    last_caught = const at(offset_of!(Page, last_caught)),
    queue = const QUEUE,
    queued_len = const QUEUED_LEN,
    siginfo_len = const layout::SIGINFO_LEN,
    staging = const layout::STAGING,
    staging_size = const layout::STAGING_SIZE,
    request_len = const layout::REQUEST_LEN,
    first = const FIRST,
    program = const layout::PROGRAM,
    thread = const layout::THREAD,
    fork = const layout::FORK,
    born = const layout::BORN,
    end_thread = const layout::END_THREAD,
    settle = const layout::SETTLE,
    out_by_result = const layout::OUT_BY_RESULT,
    unit_shift = const layout::UNIT_SHIFT,
    no_call = const layout::NO_CALL,
    abortable = const layout::ABORTABLE,
    heard = const layout::HEARD,
    heard_shift = const layout::HEARD_SHIFT,
    get_actions = const layout::GET_ACTIONS,
    set_actions = const layout::SET_ACTIONS,
    set_mask = const layout::SET_MASK,
    list = const layout::LIST,
    listed_len = const layout::LISTED_LEN,
    put_back = const layout::PUT_BACK,
    aside = const offset_of!(Page, aside) - offset_of!(Page, decided),
    undo = const offset_of!(Page, undo) - offset_of!(Page, decided),
    undo_len = const layout::UNDO_LEN,
    to_its_place = const libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED,
    mremap = const libc::SYS_mremap,
    munmap = const libc::SYS_munmap,
    commit = const layout::COMMIT,
    aborted = const layout::ABORTED,
    kind_reply = const layout::KIND_REPLY,
    kind_signal = const layout::KIND_SIGNAL,
    uc_rip = const 168,
    uc_mask = const 296,
    waitall = const libc::MSG_WAITALL,
    dontwait = const libc::MSG_DONTWAIT,
    pollout = const libc::POLLOUT,
    ppoll = const libc::SYS_ppoll,
    nosignal = const libc::MSG_NOSIGNAL,
    cloexec = const libc::O_CLOEXEC,
    sock_stream = const libc::SOCK_STREAM,
    sock_cloexec = const libc::SOCK_CLOEXEC,
    sig_setmask = const libc::SIG_SETMASK,
    open = const libc::SYS_open,
    sigkill = const libc::SIGKILL,
    sigstop = const libc::SIGSTOP,
    eintr = const libc::EINTR,
    efault = const libc::EFAULT,
    eagain = const libc::EAGAIN,
    eidrm = const libc::EIDRM,
    einval = const libc::EINVAL,
    write = const libc::SYS_write,
    close = const libc::SYS_close,
    rt_sigaction = const libc::SYS_rt_sigaction,
    rt_sigprocmask = const libc::SYS_rt_sigprocmask,
    rt_sigreturn = const libc::SYS_rt_sigreturn,
    rt_tgsigqueueinfo = const libc::SYS_rt_tgsigqueueinfo,
    getpid = const libc::SYS_getpid,
    gettid = const libc::SYS_gettid,
    kill = const libc::SYS_kill,
    socket = const libc::SYS_socket,
    connect = const libc::SYS_connect,
    sendto = const libc::SYS_sendto,
    recvfrom = const libc::SYS_recvfrom,
    sendmsg = const libc::SYS_sendmsg,
    dup3 = const libc::SYS_dup3,
    exit = const libc::SYS_exit,
    sched_yield = const libc::SYS_sched_yield,
    exit_group = const libc::SYS_exit_group,
);
