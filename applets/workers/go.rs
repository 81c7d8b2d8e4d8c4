//! The number of compilers and tests that the go command runs at a time.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::{env, fs};

use crate::sys::launch::set_variable;

/// Puts `-p` before the user's flags, because the last one counts. `GOMAXPROCS` would also size
/// thread pools.
pub fn export(count: u32) {
    let flags = match env::var("GOFLAGS") {
        // It is the default of -p.
        _ if env::var_os("GOMAXPROCS").is_some() => return,
        Err(env::VarError::NotUnicode(_)) => return,
        Ok(flags) if !flags.is_empty() => flags,
        _ => stored_flags().unwrap_or_default(),
    };
    let value = format!("-p={count} {flags}");
    set_variable("GOFLAGS", Some(value.trim_end().as_ref()));
}

/// Removes what [`export`] has added for the enclosing job.
pub fn forget(outer: Option<NonZeroU32>) {
    let flags = env::var("GOFLAGS").unwrap_or_default() + " ";
    if let Some(of_user) = outer.and_then(|outer| flags.strip_prefix(&format!("-p={outer} "))) {
        let of_user = Some(of_user.trim_end()).filter(|it| !it.is_empty());
        set_variable("GOFLAGS", of_user.map(AsRef::as_ref));
    }
}

/// The flags from `go env -w`, which the variable would hide.
fn stored_flags() -> Option<String> {
    let path = |name| {
        env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let config = || path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")));
    let file = path("GOENV").or_else(|| Some(config()?.join("go/env")))?;
    let text = fs::read_to_string(file).ok()?;
    let flags = text
        .lines()
        .rev()
        .find_map(|it| it.strip_prefix("GOFLAGS="));
    flags.map(str::to_owned)
}
