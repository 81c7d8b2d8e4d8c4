//! Words of the command line that are taken for hosts, but may have been meant as a command.
//!
//! Only a failed login decides: a host that can be reached is a host, whatever its name.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use super::link::Link;
use super::{Scope, command_up, is_program, login};

/// How ssh reports a word that names no host.
const NO_SUCH_HOST: [&str; 2] = ["Could not resolve", "contains invalid characters"];

pub enum Doubt {
    /// The word follows `--`, but is no program.
    Misspelled(String),
    /// The word is a program or script. `corrected` is the command line with `--` before it.
    NoSeparator { word: String, corrected: String },
}

impl Doubt {
    /// The places where a missing `--` would make `args` a valid command line with a command.
    pub fn missing_separators(args: &[OsString]) -> Vec<Doubt> {
        if args.iter().any(|it| it == "--") {
            return Vec::new();
        }
        let at = |index: usize| {
            let word = args[index].to_string_lossy().into_owned();
            let is_command = !word.starts_with('-') && (is_program(&word) || is_script(&word));
            let corrected = [&args[..index], &["--".into()], &args[index..]].concat();
            (is_command && command_up().try_get_matches_from(&corrected).is_ok()).then(|| {
                let words = Vec::from_iter(corrected[1..].iter().map(quoted));
                let corrected = format!("mos up {}", words.join(" "));
                Doubt::NoSeparator { word, corrected }
            })
        };
        (1..args.len()).filter_map(at).collect()
    }

    pub fn word(&self) -> &str {
        match self {
            Doubt::Misspelled(word) | Doubt::NoSeparator { word, .. } => word,
        }
    }

    pub fn advice(&self) -> Option<String> {
        let Doubt::NoSeparator { word, corrected } = self else {
            return None;
        };
        Some(format!(
            "To run {word} as a command, put \"--\" before it: {corrected}"
        ))
    }

    fn explain(&self, why: &io::Error) -> String {
        match self.advice() {
            Some(advice) => format!("no usable host: {why}\n{advice}"),
            None => format!("no such command, and no usable host: {why}"),
        }
    }
}

/// The name of a script can also be a valid domain name.
pub fn is_script(word: impl AsRef<Path>) -> bool {
    word.as_ref().extension().is_some() && word.as_ref().is_file()
}

/// Like [`login::to_all`], but fails at a doubtful word that names no host. No cluster is created
/// then, and the arguments of that command are not tried as hosts.
pub fn log_in(
    scope: Scope,
    hosts: &[&str],
    doubts: &[&Doubt],
) -> io::Result<Vec<io::Result<Link>>> {
    let doubt_of = |host: &&str| doubts.iter().find(|it| it.word() == *host);
    let mut links = Vec::new();
    for part in hosts.split_inclusive(|it| doubt_of(it).is_some()) {
        links.extend(login::to_all(scope, part, true));
        let (Some(doubt), Some(Err(why))) = (part.last().and_then(doubt_of), links.last_mut())
        else {
            continue;
        };
        let explained = doubt.explain(why);
        if NO_SUCH_HOST.iter().any(|it| why.to_string().contains(it)) {
            for link in links.iter().flatten() {
                // An agent without a node then removes its copy.
                let _ = link.adopt_binary();
            }
            return Err(io::Error::other(format!("{}: {explained}", doubt.word())));
        }
        *why = io::Error::other(explained);
    }
    Ok(links)
}

/// A word as a shell needs it.
pub fn quoted(word: &OsString) -> String {
    let word = word.to_string_lossy();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@=:,%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.into_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
