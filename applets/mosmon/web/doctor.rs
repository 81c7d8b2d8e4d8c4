//! Runs `mosctl doctor` and reads its report. Only the text form includes the notes.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::config::Paths;
use crate::sys::{spawn, unix};
use serde::Serialize;

#[derive(Serialize)]
pub struct Problem {
    /// A number, an address or "here".
    node: String,
    what: String,
    cure: String,
}

#[derive(Default)]
pub struct Findings {
    pub problems: Vec<Problem>,
    /// Settings that are valid but may be unintended.
    pub notes: Vec<String>,
}

/// A child process releases the memory of the doctor's many threads when it exits.
pub fn run(node: &Paths) -> io::Result<Findings> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("mosctl").arg("doctor");
    command.env("MOSIX_ROOT", node.root());
    spawn::dies_with_us(&mut command, unix::SIGKILL);
    let output = command.output()?;
    parse(&String::from_utf8_lossy(&output.stdout))
        .filter(|it| output.status.code() == Some(i32::from(!it.problems.is_empty())))
        .ok_or_else(|| {
            let why = String::from_utf8_lossy(&output.stderr);
            io::Error::other(format!("{} ({})", why.trim(), output.status))
        })
}

/// After a heading, the report has two lines per problem and one per note.
fn parse(report: &str) -> Option<Findings> {
    let mut findings = Findings::default();
    let mut lines = report.lines().skip(1);
    while let Some(line) = lines.next() {
        match line.split_once(' ')? {
            ("Note:", note) => findings.notes.push(note.into()),
            (node, what) => findings.problems.push(Problem {
                node: node.into(),
                what: what.trim_start().into(),
                cure: lines.next()?.trim_start().strip_prefix("-> ")?.into(),
            }),
        }
    }
    Some(findings)
}
