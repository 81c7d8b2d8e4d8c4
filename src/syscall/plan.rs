//! What is done with a call.

use super::unpack::Unpack;
use crate::wire::channel::Request;

/// What the host is to do with a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Send this request to the deputy.
    Forward(Forward),
    /// Map an area of at least so many bytes at home and plan again.
    NeedBig(u64),
    /// Answer with this error number (positive).
    Errno(i32),
    /// Bring the process home, where it makes the call itself; why, in words.
    GoHome(&'static str),
    Host(HostCall),
}

/// What the host is to do. `syscall::forward` packs those that the deputy must execute too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostCall {
    /// The filter should have let it pass: let the guest's kernel do it.
    Native,
    /// fork, vfork, clone, clone3: see `syscall::fork`.
    Fork,
    /// execve, execveat: see `syscall::plan_exec`.
    Exec,
    /// exit, exit_group.
    Exit,
    SigAction,
    SigProcMask,
    SigPending,
    SigSuspend,
    NanoSleep,
    ClockNanoSleep,
    /// futex: a wait with a relative time-out, or what changes a word; the guest's kernel makes it.
    FutexWait,
    /// mmap of a file, private or not writable.
    MapFile,
    /// madvise that the filter did not let pass: its effect depends on what is mapped there.
    Advise,
    /// mseal: the guest's kernel seals, and home's when the process is back.
    Seal,
    /// mlock, mlock2, munlock: likewise.
    Lock,
    /// pkey_alloc, pkey_free: both kernels have the same keys.
    Key,
    /// mmap of memory of the process's own that is of a special kind.
    MapOwn,
    Pid,
    Tid,
    /// getrusage: add what was used elsewhere.
    Usage,
    /// times: add what was used elsewhere.
    Times,
    /// prctl of something that lives in the guest too.
    Prctl,
    SetTidAddress,
    /// get_robust_list of this thread.
    RobustList,
    /// process_vm_readv, process_vm_writev of this very process.
    OwnMemory,
    /// close_range over the channel's descriptor.
    CloseRange,
    /// dup2, dup3 onto the channel's descriptor, which must move first.
    DupOverChannel,
    /// setrlimit, prlimit64 of a limit that the guest's kernel must keep too.
    Limit,
    /// shmdt: nothing can be attached while away, EINVAL.
    ShmDetach,
}

/// A call to be made by the deputy. The host adds the flags that belong to the channel (`PROGRAM`, `ABORTABLE`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    pub request: Request,
    /// Exactly `request.in_len` bytes.
    pub input: Vec<u8>,
    /// Address of the input in the deputy.
    pub base: u64,
    pub unpack: Unpack,
    pub step: Portion,
}

/// Which part of a call a request is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Portion {
    /// All of it.
    Only,
    /// `len` bytes of a transfer of which `done` were made before, and not the last ones if `more`.
    Piece { done: u64, len: u64, more: bool },
    /// vmsplice: is it a pipe?
    AskPipe,
    /// vmsplice as a write: the end of the pipe tells whether it is one. `room`: what the pipe can hold.
    TryWrite { room: u64 },
    /// vmsplice: how much is in the pipe, which can hold `room` bytes?
    AskLevel { room: u64 },
    /// Waits until a socket is ready for a call whose time is counted from earlier on.
    AwaitReady,
    /// Asks how many semaphores a set has, before all their values can travel.
    CountSemaphores,
}

/// What follows an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum After {
    /// The guest gets this value.
    Done(i64),
    /// The call is not over: do this next, as with a plan of its own.
    More(Box<Plan>),
}
