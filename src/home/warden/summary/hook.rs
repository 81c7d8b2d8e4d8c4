//! Finds out whether a Python process runs without the hook of `--workers`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::sys::ids::Pid;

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
        Path::new(OsStr::from_bytes(it))
            .join("_mos_losses.py")
            .exists()
    };
    let environment = read("environ")?;
    let path = (environment.split(|it| *it == 0)).find_map(|it| it.strip_prefix(b"PYTHONPATH="));
    // Python loads only the first sitecustomize, but most directories have none.
    let is_enabled = path.is_some_and(|it| it.split(|it| *it == b':').any(has_hook));
    (!is_enabled).then(|| "a changed PYTHONPATH".into())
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
