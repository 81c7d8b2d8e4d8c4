//! Recognizes the programs whose reaction to a killed child is known.

use crate::sys::ids::Pid;
use crate::sys::procfs;

const SHELLS: [&str; 11] = [
    "sh", "ash", "bash", "dash", "ksh", "mksh", "yash", "zsh", "csh", "tcsh", "fish",
];

pub(super) fn arguments(pid: Pid) -> Vec<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_terminator('\0').map(str::to_owned).collect()
}

/// The name of the executable. That of the process may be the name of a script.
fn name(pid: Pid) -> String {
    let base = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = base(program.to_string_lossy().trim_end_matches(" (deleted)"));
    match name.as_str() {
        // A restarted process may have mos as its executable.
        "" | "mos" | "mosrun" => procfs::comm(pid.0).unwrap_or_default(),
        "busybox" => arguments(pid).first().map_or(name, |it| base(it)),
        _ => name,
    }
}

/// Packages add suffixes, as in `zsh-5.9` and `ninja-build`.
fn is_one_of(pid: Pid, names: &[&str]) -> bool {
    let name = name(pid);
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit() || ".-".contains(it));
    let stem = stem.trim_end_matches("-static").trim_end_matches("-build");
    names.contains(&stem.trim_start_matches('-'))
}

pub(super) fn is_shell(pid: Pid) -> bool {
    is_one_of(pid, &SHELLS)
}

pub(super) fn is_make(pid: Pid) -> bool {
    is_one_of(pid, &["make", "gmake"])
}

/// These delete their unfinished targets on `SIGTERM`.
pub(super) fn is_build_tool(pid: Pid) -> bool {
    is_one_of(pid, &["make", "gmake", "ninja"])
}
