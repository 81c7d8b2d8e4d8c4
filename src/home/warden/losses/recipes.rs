//! Has make and ninja delete the target of a recipe that fails after a loss.
//!
//! Only they know which files are targets. Both keep the target of a recipe that exits with an error,
//! and may later take it to be up to date. make deletes it if the recipe dies of a signal, and both do
//! when they are terminated.

use std::path::Path;

use super::command::Command;
use super::pipelines::captured_output;
use super::programs::{is_build_tool, is_make, is_shell};
use super::watch::{Failure, Harm};
use crate::sys::ids::Pid;
use crate::sys::procfs;
use crate::sys::ptrace::exit_trap::OnFailure;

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
pub(super) fn failures(lineage: &[Pid], is_at_home: impl Fn(Pid) -> bool) -> Vec<Failure> {
    let failure = |index: usize| {
        let (tool, recipe) = (lineage[index], lineage[index - 1]);
        let mut callers = lineage[1..index].iter().copied();
        let pid = callers
            .rfind(|it| may_handle_failure(*it))
            .unwrap_or(lineage[0]);
        // Only at home can make be seen to ignore an error. Without `-k`, little is gained by trusting it.
        let deletes_if_killed = match is_at_home(tool) {
            true => deletes_if_killed(tool, recipe),
            false => keeps_going(tool, recipe),
        };
        let is_harmless_if_killed = deletes_if_killed && pid == recipe;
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
            is_harmless_if_killed,
            // Without `-k`, the failure ends the build anyway.
            on_failure: match is_harmless_if_killed && keeps_going(tool, recipe) {
                true => OnFailure::Kill,
                false => OnFailure::Exit,
            },
        }
    };
    let tools = (1..lineage.len()).filter(|index| is_build_tool(lineage[*index]));
    tools.map(failure).collect()
}

/// Whether `tool` deletes the target if `recipe` dies of a signal, unless its makefile ignores that error.
pub(super) fn deletes_if_killed(tool: Pid, recipe: Pid) -> bool {
    // make captures only the output of `$(shell ...)`, whose status it ignores.
    is_make(tool) && !make_flags(recipe).contains('i') && captured_output(tool, recipe).is_none()
}

/// Whether it then also builds the other targets.
pub(super) fn keeps_going(tool: Pid, recipe: Pid) -> bool {
    make_flags(recipe).contains('k') && deletes_if_killed(tool, recipe)
}

fn environment(pid: Pid) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The single-letter options of a recipe's make. They are the first word of `MAKEFLAGS`, which
/// starts with a space if there are none.
fn make_flags(recipe: Pid) -> String {
    let environment = environment(recipe);
    let mut variables = environment.split('\0');
    let flags = variables.find_map(|it| it.strip_prefix("MAKEFLAGS=")?.split(' ').next());
    let letters = flags.filter(|it| it.bytes().all(|it| it.is_ascii_alphabetic()));
    letters.unwrap_or_default().to_owned()
}

fn may_handle_failure(pid: Pid) -> bool {
    let environment = environment(pid);
    let is_bash = procfs::arguments(pid.0)
        .first()
        .is_some_and(|it| it.ends_with("bash"));
    !is_shell(pid)
        || is_bash && environment.contains("BASH_ENV=")
        || script(pid).is_none_or(|it| has_handler(&it, &environment))
}

fn script(shell: Pid) -> Option<String> {
    let arguments = procfs::arguments(shell.0);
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
