//! The C programs of `tests/data/guests`. Each exercises one area of the kernel's interface, and must
//! behave under mosrun as it does natively.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use super::arrivals::Arrivals;
use super::isolation::isolated;
use super::{MOS, compile, process, require, source};

const LIMIT: Duration = Duration::from_secs(180);

/// One program, built in one way.
pub struct Guest {
    name: String,
    variant: String,
}

impl Guest {
    pub fn new(name: &str, variant: &str) -> Guest {
        Guest {
            name: name.into(),
            variant: variant.into(),
        }
    }

    /// The default variant, and those that the source lists.
    pub fn variants(name: &str) -> Vec<Guest> {
        let mut variants = directive(name, "variants");
        variants.retain(|variant| variant != "musl" || require::tools(&["musl-gcc"]));
        variants.push("pie".into());
        variants
            .iter()
            .map(|variant| Guest::new(name, variant))
            .collect()
    }

    /// Compiles it if necessary.
    pub fn program(&self) -> PathBuf {
        let (compiler, mut options) = match self.variant.as_str() {
            "pie" => ("gcc", vec!["-pie", "-fPIE"]),
            "nopie" => ("gcc", vec!["-no-pie"]),
            "static" => ("gcc", vec!["-static"]),
            "stripped" => ("gcc", vec!["-s"]),
            "musl" => ("musl-gcc", vec!["-static"]),
            other => panic!("unknown variant {other}"),
        };
        let libs = directive(&self.name, "libs");
        options.extend(libs.iter().map(String::as_str));
        compile::with(compiler, &format!("guests/{}.c", self.name), &options)
    }

    /// Runs it without mos with the argument that `t.h` describes, and asserts that it succeeds.
    pub fn run_natively(&self, argument: &str) -> Output {
        let mut command = isolated(self.program());
        command.arg(argument);
        let output = process::run(command, LIMIT);
        let finished = output
            .stdout
            .ends_with(format!("ok {}\n", self.name).as_bytes());
        let good = output.status.success() && finished && output.stderr.is_empty();
        assert!(good, "{self} natively: {}", text(&output));
        output
    }

    /// The command that runs it under mosrun in a playground with these options.
    pub fn in_playground(&self, options: &[&str], argument: &str) -> Command {
        let mut command = isolated(MOS);
        self.add_playground_args(&mut command, options, argument);
        command
    }

    /// Appends the arguments of [`Guest::in_playground`] to a command that runs mos.
    pub fn add_playground_args(&self, command: &mut Command, options: &[&str], argument: &str) {
        command
            .arg("playground")
            .args(options)
            .args(["--", "mosrun"]);
        command.arg(self.program()).arg(argument);
    }

    /// Asserts that `command` has the output and exit status of the `native` run.
    pub fn assert_same(&self, native: &Output, command: Command) {
        let shown = format!("{command:?}");
        if let Some(how) = difference(native, &process::run(command, LIMIT)) {
            panic!("{self}: {shown}: {how}");
        }
    }
}

impl std::fmt::Display for Guest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.name, self.variant)
    }
}

/// The names of all guests, or those in `MOS_GUESTS`.
pub fn names() -> Vec<String> {
    if let Ok(chosen) = std::env::var("MOS_GUESTS") {
        return chosen.split([' ', ',']).map(str::to_owned).collect();
    }
    let entries = std::fs::read_dir(source("guests")).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter_map(|file| file.strip_suffix(".c").map(str::to_owned))
        // The others are programs of single tests.
        .filter(|name| code(name).contains("#include \"t.h\""))
        .collect();
    names.sort();
    names
}

fn code(name: &str) -> String {
    std::fs::read_to_string(source(&format!("guests/{name}.c"))).unwrap()
}

/// The words after `// key:` in the first lines of a guest's source.
fn directive(name: &str, key: &str) -> Vec<String> {
    let (code, prefix) = (code(name), format!("// {key}:"));
    let line = code
        .lines()
        .take(3)
        .find_map(|line| line.strip_prefix(&prefix));
    line.unwrap_or_default()
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

fn text(output: &Output) -> String {
    format!(
        "{}\n--- output\n{}\n--- errors\n{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// What differs from the native run, in words: so few that a log which is cut short still has them.
fn difference(native: &Output, other: &Output) -> Option<String> {
    let same = native.status == other.status
        && native.stdout == other.stdout
        && native.stderr == other.stderr;
    let pairs = native
        .stdout
        .split(is_line_end)
        .zip(other.stdout.split(is_line_end));
    let alike = pairs.take_while(|(one, other)| one == other).count();
    let from_there = |output: &Output| {
        let lines = output
            .stdout
            .split(is_line_end)
            .skip(alike.saturating_sub(3));
        let stdout = lines.take(10).collect::<Vec<_>>().join(&b'\n');
        text(&Output {
            stdout,
            ..output.clone()
        })
    };
    (!same).then(|| format!("{}\nnatively: {}", from_there(other), from_there(native)))
}

fn is_line_end(byte: &u8) -> bool {
    *byte == b'\n'
}

/// How often the route in `t.h` leads to a node other than home.
const REMOTE_STOPS: usize = 3;

/// Compares a run along the route in `t.h` with a native one.
pub fn follows_route(guest: &Guest, variables: &[(&str, &str)]) {
    let mut command = guest.in_playground(&["--no-balance"], "route");
    command.envs(variables.iter().copied());
    let arrivals = Arrivals::of(&mut command);
    guest.assert_same(&guest.run_natively("twice"), command);
    assert!(
        arrivals.count() >= REMOTE_STOPS,
        "{guest}: {}",
        arrivals.log()
    );
}
