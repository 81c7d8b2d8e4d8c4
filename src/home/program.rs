//! What the name of a program leads to, as `execvp` finds it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Where it looks if there is no `PATH`.
const DEFAULT_PATH: &str = "/usr/local/bin:/bin:/usr/bin";
/// The kernel follows no more scripts that are interpreters of others, and reads so much of each.
const MOST_SCRIPTS: usize = 5;
const HEAD: u64 = 256;
const ELF_OF_32_BITS: &[u8] = b"\x7fELF\x01";

/// The variable that holds the count of `mosrun --workers`.
pub(crate) const WORKERS: &str = "MOS_WORKERS";
pub(crate) const CPUINFO: &str = "/proc/cpuinfo";
/// The `argv[0]` with which this binary runs a [`Tool`].
pub(crate) const TOOL_WRAPPER: &str = "mos-tool";

/// This mosrun was given `--workers`, and has not just inherited the count.
static PARENT_OF_WORKERS: AtomicBool = AtomicBool::new(false);

pub(crate) fn set_parent_of_workers() {
    PARENT_OF_WORKERS.store(true, Ordering::Relaxed);
}

pub(crate) fn is_parent_of_workers() -> bool {
    PARENT_OF_WORKERS.load(Ordering::Relaxed)
}

/// It was not given `--no-survive` as well.
static IMPLIES_SURVIVE: AtomicBool = AtomicBool::new(false);

pub(crate) fn imply_survive() {
    IMPLIES_SURVIVE.store(true, Ordering::Relaxed);
}

pub(crate) fn implies_survive() -> bool {
    IMPLIES_SURVIVE.load(Ordering::Relaxed)
}

/// Only these know their unfinished targets, so mos never chooses to run them where they can be lost.
pub(crate) const BUILD_TOOLS: [&str; 3] = ["make", "gmake", "ninja"];

/// Whether the file at `path` has one of `names`. Packages add suffixes, as in `zsh-5.9` and `ninja-build`.
pub(crate) fn has_name(path: &str, names: &[&str]) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit() || ".-".contains(it));
    let stem = stem.trim_end_matches("-static").trim_end_matches("-build");
    names.contains(&stem.trim_start_matches('-'))
}

/// A program whose defaults for a cluster cannot be set in the environment of the whole job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tool {
    Mpirun,
    Ninja,
    Nproc,
    Getconf,
    Grep,
    Taskset,
}

impl Tool {
    pub(crate) fn named(path: &Path) -> Option<Tool> {
        match (path.file_name()?.as_bytes(), path.file_stem()?.as_bytes()) {
            (b"ninja" | b"ninja-build", _) => Some(Tool::Ninja),
            (b"nproc", _) => Some(Tool::Nproc),
            (b"getconf", _) => Some(Tool::Getconf),
            (b"taskset", _) => Some(Tool::Taskset),
            (b"grep", _) => Some(Tool::Grep),
            (_, b"mpirun" | b"mpiexec" | b"orterun") => Some(Tool::Mpirun),
            _ => None,
        }
    }

    /// Like [`Tool::named`], but getconf and grep qualify only with arguments that count CPUs.
    pub(crate) fn run_by(path: &Path, arguments: impl FnOnce() -> Vec<OsString>) -> Option<Tool> {
        let tool = Tool::named(path)?;
        if !matches!(tool, Tool::Getconf | Tool::Grep) {
            return Some(tool);
        }
        let arguments = arguments();
        let words = Vec::from_iter(arguments.iter().map(|it| it.to_str().unwrap_or_default()));
        let counts_cpus = match (tool, &words[..]) {
            (Tool::Getconf, [name]) => name.trim_start_matches('_') == "NPROCESSORS_ONLN",
            (Tool::Grep, [options @ .., pattern, CPUINFO]) => {
                let is_harmless = |it: &&str| {
                    let letters = it.strip_prefix('-');
                    letters.is_some_and(|it| it.chars().all(|it| "ciwEP".contains(it)))
                };
                pattern.trim_start_matches('^') == "processor" && options.iter().all(is_harmless)
            }
            _ => false,
        };
        counts_cpus.then_some(tool)
    }
}

/// The program of 32 bits that `file` is, or whose script it is.
pub fn of_32_bits(file: &OsStr) -> Option<PathBuf> {
    let mut path = find(file)?;
    for _ in 0..MOST_SCRIPTS {
        let mut head = Vec::new();
        // What cannot be read may still be executed; nobody knows then.
        let file = File::open(&path).ok()?;
        file.take(HEAD).read_to_end(&mut head).ok()?;
        match interpreter(&head) {
            Some(next) => path = next,
            None => return head.starts_with(ELF_OF_32_BITS).then_some(path),
        }
    }
    None
}

pub(crate) fn find(file: &OsStr) -> Option<PathBuf> {
    if file.as_bytes().contains(&b'/') {
        return is_program(Path::new(file)).then(|| file.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    std::env::split_paths(&path)
        .map(|dir| dir.join(file))
        .find(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    let meta = path.metadata();
    meta.is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

/// What the first line of a script names.
fn interpreter(head: &[u8]) -> Option<PathBuf> {
    let line = head
        .strip_prefix(b"#!")?
        .split(|byte| *byte == b'\n')
        .next()?;
    let word = line.trim_ascii().split(u8::is_ascii_whitespace).next()?;
    Some(OsStr::from_bytes(word).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_name_their_interpreters() {
        let of = |head: &str| interpreter(head.as_bytes());
        assert_eq!(of("#! /bin/sh -e\necho"), Some("/bin/sh".into()));
        assert_eq!(of("#!/bin/sh"), Some("/bin/sh".into()));
        assert_eq!(of("echo\n#!/bin/sh"), None);
    }

    #[test]
    fn programs_are_found_as_the_kernel_does() {
        let found = find(OsStr::new("sh")).unwrap();
        assert!(found.ends_with("sh") && found.is_absolute());
        assert_eq!(find(OsStr::new("/etc/passwd")), None);
        assert_eq!(find(OsStr::new("no-such-program")), None);
        // Those of these tests have 64.
        assert_eq!(of_32_bits(OsStr::new("sh")), None);
    }
}
