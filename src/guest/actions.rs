//! `rt_sigaction` and `rt_sigprocmask`: applied at home first, then by the guest's own kernel. With an action, home may [lag](crate::guest::lag).

use std::io;

use crate::guest::process::Guest;
use crate::image::restore::gadget;
use crate::image::successor::actions_after;
use crate::migrate::mirror::mirrored;
use crate::sys::abi::{self, DefaultAction, EFAULT, ERESTARTNOINTR, SIG_DFL, SIG_IGN};
use crate::sys::inject::Injector;
use crate::sys::mem;
use crate::sys::ptrace::Stopped;
use crate::sys::seccomp::Notification;
use crate::wire::channel::DATA;

const SIG_BLOCK: u64 = 0;
const SIG_UNBLOCK: u64 = 1;
const SIG_SETMASK: u64 = 2;
const TIMERS: [i32; 3] = [abi::SIGALRM, abi::SIGVTALRM, abi::SIGPROF];

/// Whether home must have a signal's next handler before the program goes on.
fn is_urgent(signo: i32, before: u64, next: u64) -> bool {
    match (before, next) {
        // Its timer may be running already.
        (SIG_DFL, _) => next != SIG_DFL && TIMERS.contains(&signo),
        (SIG_IGN, _) => false,
        // Once the stub has caught it, it can stop the process by SIGSTOP only.
        (_, SIG_DFL) => abi::default_action(signo) == DefaultAction::Stop,
        _ => false,
    }
}

/// The signals whose actions differ, with both.
fn changes<'a>(
    before: &'a [[u64; 4]],
    after: &'a [[u64; 4]],
) -> impl Iterator<Item = (i32, [u64; 4], [u64; 4])> + 'a {
    let all = (1..).zip(before.iter().zip(after));
    all.filter_map(|(signo, (before, after))| (before != after).then_some((signo, *before, *after)))
}

fn bytes_of(action: [u64; 4]) -> Vec<u8> {
    action.iter().flat_map(|word| word.to_le_bytes()).collect()
}

impl Guest {
    pub fn rt_sigaction(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let [signo, new, _, size, ..] = notification.args;
        let settable = (1..=64).contains(&signo)
            && signo as i32 != abi::SIGKILL
            && signo as i32 != abi::SIGSTOP;
        if new == 0 || size != 8 || !settable {
            // Reading, or an error: the guest's kernel knows all that is needed.
            return self.let_through(t, notification);
        }
        let mut bytes = [0; 32];
        if mem::read_exact(self.threads[t].tid, new, &mut bytes).is_err() {
            return self.complete(t, notification, -i64::from(EFAULT));
        }
        let word =
            |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let action = [word(0), word(8), word(16), word(24)];
        self.mirror_action(t, signo as i32, action)?;
        if self.has_deliverable(t) {
            // They came before the action did.
            return self.complete(t, notification, -ERESTARTNOINTR);
        }
        self.meta.program.actions[signo as usize - 1] = action;
        if action[0] == SIG_IGN {
            // The guest's kernel drops what waits there.
            while self.threads[t].take_pending(signo as i32).is_some() {}
        }
        self.let_through(t, notification)
    }

    fn mirror_action(&mut self, t: usize, signo: i32, action: [u64; 4]) -> io::Result<()> {
        let wanted = mirrored(signo, action, self.meta.program.stub);
        // One that ignores the signal throws away what waits there.
        let ignores = action[0] == SIG_IGN || action[0] == SIG_DFL;
        if !ignores && wanted == mirrored(signo, self.action_of(signo), self.meta.program.stub) {
            return Ok(());
        }
        let input = bytes_of(wanted);
        let args = [signo as u64, 0, 0, 8, 0, 0];
        let may_lag = self.may_lag() && !is_urgent(signo, self.action_of(signo)[0], action[0]);
        let deputy = &mut self.threads[t].deputy;
        match may_lag {
            true => deputy.call_soon_with(abi::SYS_RT_SIGACTION, args, 1, input)?,
            false => drop(deputy.try_call_with(abi::SYS_RT_SIGACTION, args, 1, &input)?),
        }
        self.take_queued_signals(t)
    }

    /// Has a new process, which is stopped and has the actions `before`, ignore what those `after` do, and have no handlers.
    pub fn clear_actions_of(
        &self,
        child: i32,
        before: &[[u64; 4]],
        after: &[[u64; 4]],
    ) -> io::Result<()> {
        let after = actions_after(after);
        if before == after {
            return Ok(());
        }
        let stub = self.meta.program.stub;
        let mut injector = Injector::new(Stopped::known(child), gadget(stub))?;
        for (signo, _, after) in changes(before, &after) {
            mem::write_all(child, stub + DATA, &bytes_of(after))?;
            injector.call(
                abi::SYS_RT_SIGACTION,
                [signo as u64, stub + DATA, 0, 8, 0, 0],
            )?;
        }
        injector.finish().map(drop)
    }

    /// Tells home the actions of a new child, for which it has those `before`.
    pub fn mirror_changes(&mut self, before: &[[u64; 4]]) -> io::Result<()> {
        let (deputy, mut must_wait) = (&mut self.threads[0].deputy, false);
        for (signo, before, after) in changes(before, &self.meta.program.actions) {
            let wanted = bytes_of(mirrored(signo, after, self.meta.program.stub));
            deputy.call_soon_with(
                abi::SYS_RT_SIGACTION,
                [signo as u64, 0, 0, 8, 0, 0],
                1,
                wanted,
            )?;
            must_wait |= is_urgent(signo, before[0], after[0]);
        }
        match must_wait {
            true => deputy.make_later(),
            false => Ok(()),
        }
    }

    pub fn rt_sigprocmask(&mut self, t: usize, notification: &Notification) -> io::Result<()> {
        let [how, new, _, size, ..] = notification.args;
        if new == 0 || size != 8 || how > SIG_SETMASK {
            return self.let_through(t, notification);
        }
        let mut bytes = [0; 8];
        if mem::read_exact(self.threads[t].tid, new, &mut bytes).is_err() {
            return self.complete(t, notification, -i64::from(EFAULT));
        }
        let set = u64::from_le_bytes(bytes) & abi::BLOCKABLE;
        let mask = match how {
            SIG_BLOCK => self.threads[t].mask | set,
            SIG_UNBLOCK => self.threads[t].mask & !set,
            _ => set,
        };
        self.set_home_mask(t, mask)?;
        self.take_queued_signals(t)?;
        if self.has_deliverable(t) {
            // They came before the mask did.
            return self.complete(t, notification, -ERESTARTNOINTR);
        }
        self.threads[t].mask = mask;
        self.let_through(t, notification)
    }
}
