//! The seccomp rules that enforce the size limit of private files on disk.

use crate::sys::seccomp::{Arg, Rule, Verdict};
use crate::syscall::GROWING;

/// Standard error is exempt, so that it works even without a warden.
const ERRORS: u32 = 2;

/// Notifies the syscalls that can extend a file.
pub fn rules() -> Vec<Rule> {
    let errors = Arg {
        at: 0,
        mask: !0,
        equals: ERRORS,
    };
    let rule = |nr: u64, tests: Vec<Arg>, verdict| Rule { nr, tests, verdict };
    let growing = GROWING.iter().flat_map(|nr| {
        let said = rule(*nr, vec![errors], Verdict::Allow);
        [said, rule(*nr, Vec::new(), Verdict::Notify)]
    });
    growing.collect()
}
