//! Signal syscalls, delivery, faults and interruptible sleeps.
//!
//! Signals arrive at the home pid, and the deputy mirrors the program's actions and masks. A change
//! is applied at home first and then by the guest's kernel.
//!
//! This module has no state of its own. Pending signals and masks belong to the task, because any
//! request to a deputy can change them. They follow the kernel's rules on fork and exec, and
//! migrate in the image.

mod actions;
mod clocks;
mod delivery;
mod sleep;

pub use actions::{mirror_changes, reinstall, reset_handlers, sigaction, sigprocmask, sigreturn};
pub(crate) use clocks::emulate_clocks;
pub use delivery::on_delivery_stop;
pub use sleep::{futex, nanosleep};
