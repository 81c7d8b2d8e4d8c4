//! The warden of one job: serves its seccomp notifications, tracks its processes and has them
//! migrated. See `docs/internals/home.md`.
//!
//! Only `server` and `lifecycle` see the whole state. Every other subsystem owns its data, borrows
//! what it needs to read, and returns what should happen next.

mod checkpoint;
mod compat;
mod cputime;
mod exec;
mod fs;
mod ipc;
mod lifecycle;
mod link;
mod listed;
mod losses;
mod memory;
mod migration;
mod mm;
mod outage;
mod placement;
mod polling;
mod pools;
mod server;
mod site_limits;
mod summary;
mod tree;
mod unresponsive;

use std::sync::Arc;

use crate::home::private::storage::Storage;

#[doc(hidden)]
pub use self::compat::*;
pub use self::mm::set_device;
pub use self::server::supervisor::run;

#[doc(hidden)]
pub struct Warden {
    listener: link::Notifications,
    mosd: link::Mosd,
    hosts: link::Hosts,
    outages: outage::Outages,
    probes: unresponsive::Probes,
    losses: losses::Losses,
    aftermath: losses::Aftermath,
    followers: fs::followers::Followers,
    software: fs::software::SoftwareService,
    polling: polling::Polling,
    listed: listed::Listed,
    pools: pools::Pools,
    home_copies: mm::HomeCopies,
    memory: memory::Account,
    journals: memory::Journals,
    returns: memory::Returns,
    pressure: memory::Pressure,
    tree: tree::Tree,
    movers: migration::Movers,
    cpu_times: cputime::CpuTimes,
    site_limits: site_limits::SiteLimits,
    leases: mm::FileLeases,
    readers: mm::ExternalReaders,
    mailboxes: ipc::Mailboxes,
    streams: ipc::Streams,
    execs: exec::Execs,
    idle_hosts: exec::IdleHosts,
    pool_workers: placement::PoolWorkers,
    placement: placement::Placement,
    slots: placement::slots::Slots,
    holds: placement::Holds,
    pins: placement::Pins,
    survivors: placement::Survivors,
    point_budget: placement::PointBudget,
    recoveries: placement::recovery::Recoveries,
    shaker: placement::Shaker,
    checkpoints: checkpoint::Checkpoints,
    launcher: link::Launcher,
    summary: Option<summary::Summary>,
    /// The job's private files (`mosrun -X`).
    storage: Option<Arc<Storage>>,
    wakeups: server::Wakeups,
    last_id: u64,
    has_reported_limit: bool,
}
