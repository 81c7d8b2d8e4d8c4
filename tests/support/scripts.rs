//! Tests that are scripts in a playground of their own.

use std::process::Command;
use std::time::Duration;

use crate::support::MOS;
use crate::support::arrivals::Arrivals;
use crate::support::isolation::isolated;
use crate::support::process;
use crate::support::{Scratch, random, require};

const LIMIT: Duration = Duration::from_secs(300);
pub const PLACEMENT_TIMEOUT: (&str, &str) = ("MOS_PLACEMENT_TIMEOUT", "30");
/// After these errors, bash skips a command or the rest of a line, which may have assertions.
const SHELL_ERRORS: [&str; 5] = [
    "syntax error",
    "error token",
    "bad substitution",
    "bad array subscript",
    "command not found",
];

/// Shell functions for all scripts:
///
/// - `fail TEXT` ends the test; `until_ok COMMAND` waits for a condition.
/// - `needs TOOL...` and `skip WHAT` end the test as skipped; `lacks WHAT` reports a skipped part.
/// - `spin` starts a process that computes; `at_node PID PLACE` tells whether mosps shows it there.
/// - `address N` prints a node's address, and `python` the path of the interpreter.
///
/// Inherited fds are closed, so that programs get the same fd numbers everywhere.
const PRELUDE: &str = r#"
for fd in /proc/$$/fd/*; do fd=${fd##*/}; [ $fd -le 2 ] || exec {fd}>&-; done
fail() { echo "FAILED: $*"; mosps; mosctl localstatus; exit 1; }
until_ok() { local tries=0; until "$@" >/dev/null 2>&1; do [ $((++tries)) -lt 1200 ] || fail "waited for: $*"; sleep 0.05; done; }
spin() { mosrun sh -c 'while :; do :; done' & pid=$!; all="$all $pid"; until_ok known $pid; }
known() { mosps | grep -q "^ *$1 "; }
at_node() { mosps | grep -q "^ *$1 .* $2 *here "; }
move() { mosmigrate --wait $1 $2 >/dev/null || fail "moving $1 to $2"; }
python() { python3 -c 'import sys; print(sys.executable)'; }
address() { mos at $1 mosctl whois | sed 's/^node [0-9]* = \([0-9.]*\).*/\1/'; }
refused() { why=$(mosmigrate --wait $1 $2 2>&1) && fail "$1 went to $2"; case $why in *"$3"*) ;; *) fail "$why, not: $3";; esac; }
all_alive() { for p in $all; do kill -0 $p || fail "process $p is lost"; done; }
finish() { all_alive; [ -z "$all" ] || kill $all; echo passed; }
lacks() { echo "SKIPPED: $*"; }
skip() { lacks "$@"; finish; exit; }
needs() { for tool; do command -v $tool >/dev/null || skip $tool; done; }
needs_namespaces() { unshare -Urpf --mount-proc true || skip "user namespaces"; }
"#;

/// Runs a script in a playground; it must come to its end, with all processes that it started by `spin` alive.
pub fn playground(nodes: u32, script: &str) {
    run(&["-n", &nodes.to_string(), "--no-balance"], script);
}

/// The same where processes are moved by themselves; `options` are the playground's.
pub fn balanced(options: &[&str], script: &str) {
    run(options, script);
}

/// For a script that asserts where processes are placed. No decision times out on a slow machine.
pub fn placing(options: &[&str], script: &str) {
    with(PLACEMENT_TIMEOUT, options, script);
}

/// The same with three nodes, where all processes are moved every 10 ms.
pub fn shaken(script: &str) {
    run(&["-n", "3", "--shake", "10"], script);
}

/// As [`playground`] with three nodes, where this fault point is armed.
pub fn faulty(fault: &str, script: &str) {
    with(("MOS_FAULT", fault), &["-n", "3", "--no-balance"], script);
}

/// In a playground with these options, all of whose processes have this variable.
pub fn with(variable: (&str, &str), options: &[&str], script: &str) {
    with_all(&[variable], options, script);
}

/// The same with several.
pub fn with_all(variables: &[(&str, &str)], options: &[&str], script: &str) {
    let mut command = isolated(MOS);
    command.envs(variables.iter().copied());
    run_by(command, options, script);
}

/// As [`playground`], for scripts that need root. They may run mos as other users.
pub fn as_root(nodes: u32, script: &str) {
    if require::root() {
        for_all_users(nodes, script);
    }
}

/// As [`playground`], from a copy of mos: other users may have no access to the build directory.
pub fn for_all_users(nodes: u32, script: &str) {
    let scratch = Scratch::new("users");
    run_by(
        isolated(scratch.copy_mos()),
        &["-n", &nodes.to_string(), "--no-balance"],
        script,
    );
}

fn run(options: &[&str], script: &str) {
    run_by(isolated(MOS), options, script);
}

/// In a playground that `command`, a mos binary, starts. It shares the machine's namespaces unless
/// the command comes from [`isolated`].
pub fn run_by(mut command: Command, options: &[&str], script: &str) {
    command.arg("playground").args(options);
    let shaken = options.contains(&"--shake").then(|| {
        command.args(["--seed", &random::seed().to_string()]);
        Arrivals::of(&mut command)
    });
    command.args(["--", "bash", "-c", &format!("{PRELUDE}{script}\nfinish\n")]);
    let out = process::run(command, LIMIT);
    let text = String::from_utf8_lossy(&out.stdout);
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(text.ends_with("passed\n"), "{text}{errors}");
    let is_skipped = |line: &str| {
        let is_of_script = line.starts_with("bash: ") || line.starts_with("environment: ");
        is_of_script && SHELL_ERRORS.iter().any(|it| line.contains(it))
    };
    assert!(!errors.lines().any(is_skipped), "{errors}");
    let missing: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("SKIPPED: "))
        .collect();
    if require::that(missing.is_empty(), &missing.join(", "))
        && let Some(arrivals) = shaken
    {
        arrivals.assert_any("--shake");
    }
}
