//! Notices that make ignores the death of a recipe, as after `-` or under `.IGNORE`. It would keep the
//! incomplete target, and build others from it.
//!
//! Only make knows which errors it ignores, so its syscalls are observed. After reaping the recipe, it
//! reports any other error with `***`. It blocks its signals before it starts another command or forgets
//! the recipe. Up to that point, `SIGTERM` still makes it delete the target.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::command::Command;
use crate::sys::ids::Pid;
use crate::sys::ptrace::exit_trap::{Guard, Observer};
use crate::sys::ptrace::{Stopped, peek};

/// Translations leave it unchanged.
const ERROR_MARK: &[u8] = b": *** [";
/// The mark follows make's name and its depth of recursion.
const MAX_PREFIX: u64 = 128;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Waiting,
    /// It has reaped a recipe that has failed.
    Reaped,
    /// It has reported no error, and is kept from going on.
    Held,
}

#[derive(Default)]
struct State {
    /// Those that have lost a process, and have not been reaped.
    recipes: Vec<Pid>,
    phase: Phase,
}

#[derive(Default)]
struct Shared(Mutex<State>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Shared {
    fn may_continue(&self, make: &Stopped) -> bool {
        let (Ok(mut regs), mut state) = (make.regs(), self.lock()) else {
            return true;
        };
        let read = |address: u64, length: u64| {
            let mut bytes = vec![0; length as usize];
            peek(make.pid(), address, &mut bytes).map_or(Vec::new(), |()| bytes)
        };
        let is_entry = regs.rax as i64 == -i64::from(libc::ENOSYS);
        match (state.phase, regs.orig_rax as i64) {
            (Phase::Waiting, libc::SYS_wait4) => {
                let reaped = state.recipes.extract_if(.., |it| it.0 as u64 == regs.rax);
                if reaped.count() > 0 && read(regs.rsi, 4) != [0; 4] {
                    state.phase = Phase::Reaped;
                }
            }
            (Phase::Reaped, libc::SYS_write) => {
                let text = read(regs.rsi, regs.rdx.min(MAX_PREFIX));
                if text.windows(ERROR_MARK.len()).any(|it| it == ERROR_MARK) {
                    state.phase = Phase::Waiting;
                }
            }
            (Phase::Reaped, libc::SYS_rt_sigprocmask) if is_entry => {
                // Without a set, the call blocks nothing.
                regs.rsi = 0;
                let _ = make.set_regs(&regs);
                state.phase = Phase::Held;
            }
            // Under `-O`, it is about to copy the recipe's output, which could contain the mark.
            (Phase::Reaped, libc::SYS_fcntl) if regs.rsi == libc::F_SETLKW as u64 => {
                state.phase = Phase::Held;
            }
            _ => {}
        }
        state.phase != Phase::Held
    }
}

/// A make at home that is relied on to delete the targets of killed recipes.
pub(super) struct ObservedMake {
    pub pid: Pid,
    pub command: Command,
    pub trap: Guard,
    shared: Arc<Shared>,
}

impl ObservedMake {
    pub(super) fn new(pid: Pid) -> ObservedMake {
        let shared = Arc::new(Shared::default());
        ObservedMake {
            pid,
            command: Command::led_by(&[pid]),
            trap: Guard::observed(pid, shared.clone()),
            shared,
        }
    }

    pub(super) fn add_recipe(&self, recipe: Pid) {
        self.shared.lock().recipes.push(recipe);
    }

    /// If so, it waits for [`ObservedMake::release`].
    pub(super) fn ignores_failure(&self) -> bool {
        self.shared.lock().phase == Phase::Held
    }

    /// It continues when its trap is next served, so send the signal before that.
    pub(super) fn release(&self) {
        *self.shared.lock() = State::default();
    }

    pub(super) fn has_recipes(&self) -> bool {
        let state = self.shared.lock();
        !state.recipes.is_empty() || state.phase != Phase::Waiting
    }
}
