//! How guests start, multiply, migrate and end.
//!
//! These events involve every subsystem, so this module sees the whole [`Guest`](super::Guest). All
//! starts follow the pipeline in `start`. Until a new guest makes its first request, the previous
//! owner can still resume the process, so a failed start loses nothing.

mod arrive;
mod clone;
mod exec;
mod exit;
pub mod fork_server;
mod idle_host;
mod leave;
mod libraries;
mod loader;
mod pre_copy;
mod spawner;
mod start;

pub use arrive::{Arrival, become_user, receive_guest};
pub use clone::{await_vforks, resume_after_vfork};
pub use exec::cancel_exec;
pub use idle_host::IdleHost;
pub use loader::Layout;
pub use pre_copy::on_pre_copy_event;
pub use spawner::{NewChannel, Spawner};
pub use start::StartFrom;
