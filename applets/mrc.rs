//! `mrc` and `mosrc`: run a program on any machine that ssh reaches, with local directories.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use crate::batch::{InputMode, Outcome, caller};
use crate::mrc::launcher::{self, Job};
use crate::mrc::{Access, Export, Exports, remote};
use crate::sys::launch::{interface_open, plain};
use crate::sys::process;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::applets::APPLETS;
use crate::applets::common::{USAGE, announce, fail, flag, parse, value};

const NAME: &str = "mrc";
/// The exit status for failures of mrc itself, as with ssh.
const FAILED: i32 = 255;
const EXPORT: &str = "DIR[=TARGET_DIR]";

pub fn command() -> Command {
    let text = |arg: Arg| arg.value_parser(value_parser!(OsString));
    let list = |letter, name, help| text(value(letter, name, help)).action(ArgAction::Append);
    Command::new(NAME)
        .version(env!("MOS_VERSION"))
        .about("Run a program on another machine through ssh, with local directories")
        .args([
            list("d", EXPORT, "Export DIR (default: the current directory)"),
            list("r", EXPORT, "Export DIR read-only"),
            text(value("C", "DIR", "Start in DIR on the target")),
            list("e", "NAME[=VALUE]", "Pass or set an environment variable"),
            flag("i", "Read standard input ahead of the program"),
            flag("T", "Do not allocate a pseudoterminal"),
            flag("n", "Mount with fusermount3 under $MRC_ROOT")
                .short(None)
                .long("no-namespace"),
            Arg::new("HOST").required(true).help("An ssh destination"),
            text(Arg::new("PROGRAM"))
                .required(true)
                .num_args(1..)
                .trailing_var_arg(true)
                .help("The program and its arguments"),
        ])
}

pub fn command_mosrc() -> Command {
    command().name("mosrc").about("Another name for mrc")
}

pub fn run(args: &[OsString]) -> i32 {
    if let Some(result) = run_on_target(args) {
        return result.map_or_else(|error| fail(NAME, plain(&error)), |()| 0);
    }
    let (status, why) = match parse(command(), args).map(|matches| job(&matches)) {
        Err(status) => return status,
        Ok(Err(error)) => (USAGE, plain(&error)),
        Ok(Ok(job)) => {
            let host = job.host.clone();
            match launch(job, &host) {
                Ok(Outcome::Exited(status)) => return status,
                Ok(Outcome::Killed(signal)) => caller::die_by(signal),
                Ok(Outcome::NotStarted { status, why }) => (status, format!("{host}: {why}")),
                Err(error) => (FAILED, format!("{host}: {}", plain(&error))),
            }
        }
    };
    fail(NAME, why);
    status
}

fn run_on_target(args: &[OsString]) -> Option<io::Result<()>> {
    match args.get(1)?.to_str()? {
        remote::AGENT => Some(process::set_name("mrc-agent").and_then(|()| remote::agent())),
        remote::RELAY => {
            let applets = APPLETS.iter().filter(|applet| applet.has_own_name());
            let commands: Vec<&str> = applets.map(|applet| applet.name).chain(["mos"]).collect();
            Some(process::set_name("mrc-relay").and_then(|()| remote::relay(&args[2..], &commands)))
        }
        _ => None,
    }
}

fn launch(job: Job, host: &str) -> io::Result<Outcome> {
    // Under mosrun, migrating the file server would only slow down the job.
    let _ = interface_open("lock", 1, 1);
    launcher::run(job, &mut |sent, total| match 100 * sent / total {
        100.. => announce(""),
        percent => announce(&format!("{NAME}: copying mos to {host}: {percent}%")),
    })
}

fn job(matches: &ArgMatches) -> io::Result<Job> {
    let values = |name| matches.get_many::<OsString>(name).unwrap_or_default();
    let mut exports = Vec::new();
    for (option, access) in [("d", Access::ReadWrite), ("r", Access::ReadOnly)] {
        for text in values(option) {
            exports.push(Export::parse(text, access)?);
        }
    }
    if exports.is_empty() {
        exports.push(Export::parse(OsStr::new("."), Access::ReadWrite)?);
    }
    let exports = Exports::new(exports)?;
    let directory = (values("C").next().map(PathBuf::from))
        .or_else(|| exports.on_target(&std::env::current_dir().ok()?));
    let mut environment: Vec<_> = std::env::vars_os().filter(|it| is_passed(&it.0)).collect();
    for text in values("e") {
        environment.push(variable(text)?);
    }
    Ok(Job {
        host: matches.get_one("HOST").cloned().unwrap_or_default(),
        exports,
        command: values("PROGRAM").cloned().collect(),
        directory: directory.unwrap_or_default(),
        environment,
        input: match matches.get_flag("i") {
            true => InputMode::Exclusive,
            false => InputMode::Shared,
        },
        use_terminal: !matches.get_flag("T"),
        use_namespace: !matches.get_flag("n"),
    })
}

/// Other variables may hold secrets, or paths that mean nothing on the target.
fn is_passed(name: &OsStr) -> bool {
    let name = name.as_bytes();
    matches!(name, b"TERM" | b"LANG" | b"TZ") || name.starts_with(b"LC_")
}

fn variable(text: &OsStr) -> io::Result<(OsString, OsString)> {
    let mut parts = (text.as_bytes().splitn(2, |byte| *byte == b'=')).map(OsStr::from_bytes);
    let name = parts.next().unwrap_or_default();
    match parts
        .next()
        .map(Into::into)
        .or_else(|| std::env::var_os(name))
    {
        Some(value) if !name.is_empty() => Ok((name.into(), value)),
        _ => Err(io::Error::other(format!(
            "-e {text:?}: no such variable; use -e NAME=VALUE"
        ))),
    }
}
