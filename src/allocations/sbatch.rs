//! Runs `sbatch`, `squeue` and `scancel`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ssh::timed;
use crate::sys::unix;

/// For one of Slurm's commands.
pub const TIMEOUT: Duration = Duration::from_secs(75);
/// Options with which sbatch would not submit one job for mos and return.
const UNUSABLE: [&str; 6] = ["--wrap", "--array", "-a", "--wait", "-W", "--test-only"];
/// The lines of a job's output that explain its failure.
const QUOTED_LINES: usize = 2;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot run {0}: {1}")]
    Spawn(String, io::Error),
    #[error("{0}")]
    Failed(String),
    #[error("sbatch has printed no job ID")]
    NoId,
}

/// Splits at spaces as a shell would, with quotes and backslashes, but expands nothing.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (_, None) if c.is_whitespace() => words.extend(word.take()),
            ('\'' | '"', None) => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            _ if quote == Some(c) => quote = None,
            ('\\', None | Some('"')) => {
                let escaped = chars.next().ok_or("it ends with a backslash")?;
                word.get_or_insert_default().push(escaped);
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err("a quote is not closed".into());
    }
    words.extend(word);
    let name = |word: &String| {
        UNUSABLE
            .into_iter()
            .find(|it| word.split('=').next() == Some(it))
    };
    match words.iter().find_map(name) {
        Some(name) => Err(format!(
            "mos submits each job itself, so {name} cannot be used"
        )),
        None => Ok(words),
    }
}

/// A line of squeue.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub id: String,
    pub is_pending: bool,
    pub cpus: u32,
    /// It is an array, or has several nodes.
    pub is_multiple: bool,
    /// Why it is pending, and when it may start.
    pub reason: String,
    pub start: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Call {
    Submit,
    List(Vec<String>),
    Cancel(Vec<String>),
}

/// For each job, its line, or the end of its output if it has ended.
pub type Listing = BTreeMap<String, Result<Listed, String>>;

#[derive(Serialize, Deserialize)]
pub enum Reply {
    Submitted(Result<(String, Option<String>), String>),
    Listed(Result<Listing, String>),
    Cancelled(Result<(), String>),
}

#[derive(Clone)]
pub struct Slurm {
    options: Vec<String>,
    join_file: PathBuf,
    join_command: String,
    /// The cluster of the jobs, if sbatch has named one.
    pub cluster: Option<String>,
}

impl Slurm {
    pub fn new(options: Vec<String>, join_file: &Path, join_command: &str) -> Slurm {
        Slurm {
            options,
            join_file: join_file.into(),
            join_command: join_command.into(),
            cluster: None,
        }
    }

    pub fn execute(&self, call: Call) -> Reply {
        let text = |error: io::Error| error.to_string();
        match call {
            Call::Submit => Reply::Submitted(self.submit().map_err(text)),
            Call::List(ids) => Reply::Listed(self.list(ids).map_err(text)),
            Call::Cancel(ids) => Reply::Cancelled(self.cancel(&ids).map_err(text)),
        }
    }

    /// Returns the job's ID and cluster.
    fn submit(&self) -> io::Result<(String, Option<String>)> {
        let mut output = OsString::from("--output=");
        output.push(self.join_file.to_string_lossy().replace('%', "%%") + ".%j.out");
        let script = format!("--wrap=exec {} --submitted", self.join_command);
        let mut sbatch = Command::new("sbatch");
        // The user's options follow, and so take precedence.
        sbatch.args(["--parsable", "--job-name=mos", "--nodes=1", "--no-requeue"]);
        let printed = run(sbatch.arg(output).arg(script).args(&self.options))?;
        let line = printed.trim().lines().last().unwrap_or_default();
        let (id, cluster) = line
            .split_once(';')
            .map_or((line, None), |it| (it.0, Some(it.1)));
        match id.parse::<u64>() {
            Ok(_) => Ok((id.into(), cluster.map(Into::into))),
            Err(_) => Err(io::Error::other(Error::NoId)),
        }
    }

    fn list(&self, ids: Vec<String>) -> io::Result<Listing> {
        let mut squeue = self.command("squeue", "SQUEUE_");
        squeue.args(["--noheader", "--all", "--format=%i|%T|%C|%D|%S|%r"]);
        let printed = run(squeue.arg(format!("--user={}", unix::euid())))?;
        let listed = printed.lines().filter_map(parse_listed);
        let mut listed = BTreeMap::from_iter(listed.map(|it| (it.id.clone(), it)));
        let mut find = |id: &str| listed.remove(id).ok_or_else(|| self.take_output(id));
        Ok(ids.iter().map(|id| (id.clone(), find(id))).collect())
    }

    pub fn cancel(&self, ids: &[String]) -> io::Result<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let cancelled = run(self.command("scancel", "SCANCEL_").arg("--quiet").args(ids));
        cancelled
            .map(drop)
            .map_err(|why| io::Error::other(format!("{why}; run \"scancel {}\"", ids.join(" "))))
    }

    /// Variables with this prefix would select among the jobs.
    fn command(&self, name: &str, prefix: &str) -> Command {
        let mut command = Command::new(name);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(prefix) {
                command.env_remove(name);
            }
        }
        command.args(self.cluster.iter().map(|it| format!("--clusters={it}")));
        command
    }

    /// Removes a job's output, and returns its end.
    pub fn take_output(&self, id: &str) -> String {
        let mut path = self.join_file.clone().into_os_string();
        path.push(format!(".{id}.out"));
        let bytes = fs::read(&path).unwrap_or_default();
        let _ = fs::remove_file(&path);
        let text = String::from_utf8_lossy(&bytes);
        let lines = Vec::from_iter(text.trim().lines());
        lines[lines.len().saturating_sub(QUOTED_LINES)..].join("; ")
    }
}

fn parse_listed(line: &str) -> Option<Listed> {
    let [id, state, cpus, nodes, start, reason] = Vec::from_iter(line.trim().splitn(6, '|'))[..]
    else {
        return None;
    };
    // Arrays and heterogeneous jobs have a suffix.
    let plain = id.split(['_', '+']).next()?;
    (state != "COMPLETING").then(|| Listed {
        id: plain.into(),
        is_pending: state == "PENDING",
        cpus: cpus.parse().unwrap_or(0),
        is_multiple: plain != id || nodes != "1",
        reason: reason.into(),
        start: (start != "N/A").then(|| start.into()),
    })
}

fn run(command: &mut Command) -> io::Result<String> {
    let name = command.get_program().display().to_string();
    let output = timed::output(command, TIMEOUT)
        .map_err(|error| io::Error::other(Error::Spawn(name.clone(), error)))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into());
    }
    let message = match String::from_utf8_lossy(&output.stderr).trim() {
        "" => format!("{name} has failed ({})", output.status),
        text => text.replace('\n', "; "),
    };
    Err(io::Error::other(Error::Failed(message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_split_but_not_expanded() {
        let words = split(r#" -C 'a|b c' --comment="$(x) \" *" a\ b '' ;"#).unwrap();
        assert_eq!(
            words,
            ["-C", "a|b c", "--comment=$(x) \" *", "a b", "", ";"]
        );
        for text in ["-C 'a", "a\\", "--wrap=x", "-t 1 --array 1-4"] {
            assert!(split(text).is_err(), "{text}");
        }
    }

    #[test]
    fn jobs_with_several_parts_are_recognized() {
        let multiple = [
            "7|PENDING|4|1|N/A|Priority",
            "7|RUNNING|4|2|N/A|None",
            "7_[1-3]|PENDING|4|1|N/A|x",
        ]
        .map(|line| parse_listed(line).map(|it| (it.id, it.is_multiple)));
        assert_eq!(
            multiple,
            [false, true, true].map(|it| Some(("7".into(), it)))
        );
        assert_eq!(parse_listed("CLUSTER: other"), None);
    }
}
