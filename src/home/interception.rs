//! The choice between `mosrun --intercept` and `--no-intercept`. It holds for a whole tree, because
//! a seccomp filter cannot be removed and only one filter can have a listener.

use std::io;

use crate::config::{MosrunConf, Paths};
use crate::home::{clocks, filter};
use crate::sys::launch::is_intercepted;
use crate::sys::seccomp::Rule;

/// The mode of a new tree. Without an option, as in a restart, `mosrun.conf` decides.
pub fn is_wanted(option: Option<bool>) -> bool {
    // mosrun has already warned about invalid lines.
    let conf = || MosrunConf::read_valid(&Paths::from_env().mosrun()).0;
    option.unwrap_or_else(|| !conf().no_intercept)
}

pub fn rules(intercept: bool, optional: [bool; 4]) -> Vec<Rule> {
    match intercept {
        true => [
            filter::optional_features(),
            filter::rules(optional, &clocks::calls()),
        ]
        .concat(),
        false => filter::minimal_rules(optional),
    }
}

/// Fails if a nested mosrun requests the mode that its tree does not have.
pub fn check_inherited(intercept: Option<bool>) -> io::Result<()> {
    let option = match intercept {
        Some(true) if !is_intercepted() => "--intercept",
        Some(false) if is_intercepted() => "--no-intercept",
        _ => return Ok(()),
    };
    Err(not_outermost(option))
}

pub fn not_outermost(option: &str) -> io::Error {
    io::Error::other(format!(
        "cannot apply {option} within a job: pass it to the outermost mosrun"
    ))
}
