//! The name by which a user knows a job. Views show no other argument, since those may hold secrets.

use crate::sys::ids::Pid;
use crate::sys::procfs;

const MAX_CHARS: usize = 64;
/// The first argument of these is their script, unless it is an option.
const INTERPRETERS: [&str; 9] = [
    "sh", "bash", "dash", "zsh", "perl", "ruby", "node", "julia", "Rscript",
];

/// The file name of the script that `pid` interprets, or else the name of its command.
pub fn name(pid: Pid) -> String {
    let arguments = procfs::arguments(pid.0);
    match script(&Vec::from_iter(arguments.iter().map(String::as_str))) {
        Some(name) => name.chars().take(MAX_CHARS).collect(),
        None => procfs::comm(pid.0).unwrap_or_default(),
    }
}

fn file_name(path: &str) -> &str {
    path.trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or(path)
}

fn script<'a>(words: &[&'a str]) -> Option<&'a str> {
    let (program, arguments) = words.split_first()?;
    let path = match file_name(program).trim_end_matches(|it: char| it.is_numeric() || it == '.') {
        "python" | "pypy" => of_python(arguments)?,
        "R" => (arguments.iter().take_while(|it| **it != "--args"))
            .find_map(|it| it.strip_prefix("--file="))?,
        name if INTERPRETERS.contains(&name) => arguments.first()?,
        _ => return None,
    };
    Some(file_name(path)).filter(|it| !it.is_empty() && !path.starts_with(['-', '+']))
}

/// The script or the module.
fn of_python<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    let mut words = arguments.iter().copied();
    loop {
        let word = words.next()?;
        let Some(letters) = word.strip_prefix('-').filter(|it| !it.is_empty()) else {
            return Some(word);
        };
        // These letters end a group of options, and the rest is their value.
        if let Some(at) = letters.find(['c', 'm', 'W', 'X', '-']) {
            let attached = Some(&letters[at + 1..]).filter(|it| !it.is_empty());
            let value = attached.or_else(|| words.next());
            match &letters[at..=at] {
                "m" => return value,
                "W" | "X" => {}
                _ => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_names_a_job() {
        for (line, name) in [
            ("/usr/bin/python3.11 -uX dev -Wall a/job.py -c x", "job.py"),
            ("python -Om pkg.train secret", "pkg.train"),
            ("python app/", "app"),
            ("R --no-echo --file=fit.R --args --file=secret", "fit.R"),
            ("bash ./steps.sh secret", "steps.sh"),
            ("python -uc secret", ""),
            ("python - secret", ""),
            ("python --check-hash-based-pycs always", ""),
            ("R --args --file=secret", ""),
            ("perl -I/secret job.pl", ""),
            ("sh -c secret", ""),
            ("simulate secret", ""),
        ] {
            let words = Vec::from_iter(line.split(' '));
            assert_eq!(script(&words).unwrap_or(""), name, "{line}");
        }
    }
}
