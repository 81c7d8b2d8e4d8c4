//! Has make and ninja delete the target of a recipe that fails after a loss.
//!
//! Only they know which files are targets. Both keep the target of a recipe that exits with an error,
//! and may later take it to be up to date. make deletes it if the recipe dies of a signal, and both do
//! when they are terminated.

use std::path::Path;

use super::command::Command;
use super::pipelines::captured_output;
use super::programs::{arguments, is_build_tool, is_compiler_driver, is_make, is_shell};
use super::watch::{Failure, Harm};
use crate::sys::ids::Pid;
use crate::sys::tracked;

/// A script needs one of these words, or one of the operators, to handle a failure.
const KEYWORDS: [&str; 14] = [
    "if",
    "until",
    "while",
    "case",
    "trap",
    "break",
    "continue",
    "return",
    "exit",
    "eval",
    "source",
    ".",
    "!",
    "PIPESTATUS",
];
const OPERATORS: [&str; 3] = ["||", "$?", "${?"];
const MAX_SCRIPT: u64 = 1 << 16;

/// One failure for each build tool in `lineage`, which is a lost process followed by its ancestors.
/// It is that of the recipe's outermost process that could handle the loss, or of the lost process.
pub(super) fn failures(lineage: &[Pid]) -> Vec<Failure> {
    let failure = |index: usize| {
        let (tool, recipe) = (lineage[index], lineage[index - 1]);
        let mut callers = lineage[1..index].iter().copied();
        let pid = callers
            .rfind(|it| may_handle_failure(*it))
            .unwrap_or(lineage[0]);
        // make captures only the output of `$(shell ...)`, whose status it ignores.
        let deletes_if_killed = is_make(tool) && captured_output(tool, recipe).is_none();
        let victim = if deletes_if_killed && pid != recipe {
            recipe
        } else {
            tool
        };
        Failure {
            pid,
            output: captured_output(tool, pid),
            command: Command::led_by(&[victim]),
            harm: Harm::Target,
            is_harmless_if_killed: deletes_if_killed && pid == recipe,
        }
    };
    let tools = (1..lineage.len()).filter(|index| is_build_tool(lineage[*index]));
    let needs_help =
        |index: &usize| *index == 1 || !deletes_own_target(lineage[index - 1], lineage[*index]);
    tools.filter(needs_help).map(failure).collect()
}

/// Whether a recipe is only a compiler whose standard output is the build's.
fn deletes_own_target(recipe: Pid, tool: Pid) -> bool {
    let output = |Pid(pid)| tracked::file_of(pid, libc::STDOUT_FILENO).ok();
    is_compiler_driver(recipe) && output(recipe) == output(tool)
}

fn may_handle_failure(pid: Pid) -> bool {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let environment = String::from_utf8_lossy(&environment);
    let is_bash = arguments(pid)
        .first()
        .is_some_and(|it| it.ends_with("bash"));
    !is_shell(pid)
        || is_bash && environment.contains("BASH_ENV=")
        || script(pid).is_none_or(|it| has_handler(&it, &environment))
}

fn script(shell: Pid) -> Option<String> {
    let arguments = arguments(shell);
    let arguments = arguments.get(1..)?;
    let is_inline = |it: &String| it.starts_with('-') && !it.starts_with("--") && it.contains('c');
    let mut options = arguments
        .iter()
        .take_while(|it| it.starts_with('-') || *it == "pipefail");
    if options.any(is_inline) {
        return Some(arguments.join("\n"));
    }
    // The shell may have changed its directory, but keeps the script open.
    let name = Path::new(arguments.iter().find(|it| !it.starts_with('-'))?).file_name()?;
    let fds = std::fs::read_dir(format!("/proc/{shell}/fd")).ok()?;
    let mut links = fds.flatten().map(|it| it.path());
    let link = links.find(|it| it.read_link().is_ok_and(|it| it.ends_with(name)))?;
    link.metadata()
        .ok()
        .filter(|it| it.is_file() && it.len() <= MAX_SCRIPT)?;
    std::fs::read_to_string(link).ok()
}

/// Errs towards true. bash also takes functions from its environment.
fn has_handler(script: &str, environment: &str) -> bool {
    let is_separator = |it: char| it.is_whitespace() || ";&|(){}[]`'\"$".contains(it);
    let is_handler = |word: &str| {
        KEYWORDS.contains(&word) || environment.contains(&format!("BASH_FUNC_{word}%%="))
    };
    // Such a loop does not depend on the status of its body.
    let script = script.replace("while read ", "");
    OPERATORS.iter().any(|it| script.contains(it)) || script.split(is_separator).any(is_handler)
}
