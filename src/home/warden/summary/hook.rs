//! Finds out whether a Python process runs without the hook of `--workers`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::sys::ids::Pid;
use crate::sys::{process, procfs};

pub const CONTAINER: &str = "a container";

/// The value of `SLURM_CPUS_PER_TASK`, by which scripts often size their pools.
pub fn slurm_cpus(pid: Pid) -> Option<u32> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = (environment.split(|it| *it == 0))
        .find_map(|it| it.strip_prefix(b"SLURM_CPUS_PER_TASK="))?;
    str::from_utf8(value).ok()?.parse().ok()
}

/// What has disabled the hook in `pid`. `None` for other programs.
pub fn disabled_by(pid: Pid) -> Option<String> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    if !program.file_name()?.as_bytes().starts_with(b"python") {
        return None;
    }
    let read = |name| fs::read(format!("/proc/{pid}/{name}")).ok();
    if let Some(option) = isolating_option(&read("cmdline")?) {
        return Some(format!("Python's option -{option}"));
    }
    let has_hook = |it: &[u8]| {
        Path::new(OsStr::from_bytes(
            &[format!("/proc/{pid}/root/").as_bytes(), it].concat(),
        ))
        .join("_mos_queues.py")
        .exists()
    };
    let environment = read("environ")?;
    let path = (environment.split(|it| *it == 0)).find_map(|it| it.strip_prefix(b"PYTHONPATH="));
    // Python loads only the first sitecustomize, but most directories have none.
    let is_enabled = path.is_some_and(|it| it.split(|it| *it == b':').any(has_hook));
    let mounts = |pid| procfs::namespace(pid, "mnt").ok();
    (!is_enabled).then(|| match mounts(pid.0) == mounts(process::pid()) {
        true => "a changed PYTHONPATH".into(),
        false => CONTAINER.into(),
    })
}

/// The option with which Python ignores `PYTHONPATH` or sitecustomize.
fn isolating_option(command_line: &[u8]) -> Option<char> {
    let mut words = command_line.split(|it| *it == 0).skip(1);
    loop {
        let letters = words
            .next()?
            .strip_prefix(b"-")
            .filter(|it| !it.is_empty())?;
        for (at, letter) in letters.iter().enumerate() {
            match letter {
                b'E' | b'I' | b'S' => return Some(char::from(*letter)),
                b'c' | b'm' | b'-' => return None,
                b'W' | b'X' => {
                    if at + 1 == letters.len() {
                        words.next();
                    }
                    break;
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_interpreters_own_options_count() {
        let option = |line: &str| isolating_option(line.replace(' ', "\0").as_bytes());
        assert_eq!(option("python -uI job.py"), Some('I'));
        assert_eq!(option("python -X dev -Wall -E job.py"), Some('E'));
        for line in [
            "python job.py -I",
            "python -mSite -E",
            "python -W Error",
            "python - -S",
        ] {
            assert_eq!(option(line), None, "{line}");
        }
    }
}
