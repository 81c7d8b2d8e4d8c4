//! Hosts a process from another node: restores it, serves its syscalls, and migrates it again.
//!
//! Each directory is a subsystem that owns its state. `docs/internals/guest.md` gives a tour.

mod attributes;
mod compat;
mod control;
mod cputime;
mod dispatch;
mod fastpath;
mod forward;
mod fs;
pub mod host;
mod ipc;
mod lifecycle;
mod mm;
mod recovery;
mod rollback;
mod shm;
mod signal;
mod task;

#[doc(hidden)]
pub use compat::*;
pub use control::STOPPED;
pub use dispatch::run;
pub use lifecycle::become_user;
pub use task::Ending;

/// One remote process. Only `dispatch` and `lifecycle` may use this type.
pub struct Guest {
    task: task::Task,
    attributes: attributes::Attributes,
    cpu: cputime::CpuAccount,
    fastpath: fastpath::FastPath,
    forwarder: forward::Forwarder,
    fs: fs::Files,
    ipc: ipc::Ipc,
    mm: mm::Memory,
    /// `None` if the process is never protected on this host.
    protection: Option<recovery::Protection>,
    shm: shm::SharedMemory,
    spawner: lifecycle::Spawner,
    idle_host: lifecycle::IdleHost,
}
