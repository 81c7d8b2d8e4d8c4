//! Recognizes the programs whose reaction to a killed child is known.

use crate::home::program::{BUILD_TOOLS, has_name};
use crate::sys::ids::Pid;
use crate::sys::procfs;

const SHELLS: [&str; 11] = [
    "sh", "ash", "bash", "dash", "ksh", "mksh", "yash", "zsh", "csh", "tcsh", "fish",
];

/// The name of the executable. That of the process may be the name of a script.
fn name(pid: Pid) -> String {
    let base = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = base(program.to_string_lossy().trim_end_matches(" (deleted)"));
    match name.as_str() {
        // A restarted process may have mos as its executable.
        "" | "mos" | "mosrun" => procfs::comm(pid.0).unwrap_or_default(),
        "busybox" => procfs::arguments(pid.0).first().map_or(name, |it| base(it)),
        _ => name,
    }
}

pub(super) fn is_shell(pid: Pid) -> bool {
    has_name(&name(pid), &SHELLS)
}

pub(super) fn is_make(pid: Pid) -> bool {
    has_name(&name(pid), &["make", "gmake"])
}

/// These delete their unfinished targets on `SIGTERM`.
pub(super) fn is_build_tool(pid: Pid) -> bool {
    has_name(&name(pid), &BUILD_TOOLS)
}
