//! `mos jupyter`: installs and starts a Jupyter kernel that runs under `mosrun --workers`.
//!
//! Within the kernel, the Python hook (`workers/_mos_kernel.py`) runs [`recount`] before each cell.

pub mod recount;

use std::ffi::{OsStr, OsString};
use std::{env, io};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use crate::applets::common::{fail, parse};
use crate::applets::{mosrun, workers};
use crate::config::Paths;
use crate::sys::launch::{exec, plain, set_variable};
use crate::wire::client::Client;

const NAME: &str = "mos jupyter";
/// Tells the hook why the kernel does not run under mosrun.
const FAILURE: &str = "MOS_KERNEL_FAILURE";

pub fn command() -> Command {
    Command::new("jupyter")
        .bin_name(NAME)
        .about("install a Jupyter kernel whose process pools use the cluster")
        .version(env!("MOS_VERSION"))
        .arg(
            Arg::new("python")
                .long("python")
                .value_name("PROGRAM")
                .value_parser(value_parser!(OsString))
                .default_value("python3")
                .help("The kernel's Python, which needs ipykernel"),
        )
        .arg(
            Arg::new("name")
                .long("name")
                .value_name("NAME")
                .value_parser(kernel_name)
                .help("The kernel's name [default: mos-ENVIRONMENT]"),
        )
        .arg(
            Arg::new("retry-tasks")
                .long("retry-tasks")
                .action(ArgAction::SetTrue)
                .help("Repeat the tasks of lost workers, even if they write"),
        )
        .arg(
            Arg::new("start")
                .long("start")
                .value_name("COMMAND")
                .num_args(1..)
                .allow_hyphen_values(true)
                .value_parser(value_parser!(OsString))
                .conflicts_with_all(["python", "name"])
                .help("Start a kernel with this command, as Jupyter does"),
        )
        .after_help(
            "Example:
  mos up beta gamma  Keep a cluster
  mos jupyter        Install a kernel for the active environment",
        )
}

fn kernel_name(name: &str) -> Result<String, &'static str> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    match name.starts_with(|it: char| it.is_ascii_alphanumeric()) && name.chars().all(is_allowed) {
        true => Ok(name.to_ascii_lowercase()),
        false => Err("expected a letter or digit, then letters, digits, '.', '_' or '-'"),
    }
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let mos = match env::current_exe() {
        Ok(path) => path.into_os_string(),
        Err(error) => return fail(NAME, format!("cannot find this program: {error}")),
    };
    let (program, error) = match matches.get_many::<OsString>("start") {
        Some(words) => start(&mos, &matches, Vec::from_iter(words.cloned())),
        None => install(mos, &matches),
    };
    fail(NAME, format!("{}: {}", program.display(), plain(&error)))
}

fn mosrun_option(matches: &ArgMatches) -> Option<OsString> {
    matches
        .get_flag("retry-tasks")
        .then(|| "--retry-tasks".into())
}

/// Becomes the Python that installs the kernel. Returns the program that it could not execute.
fn install(mos: OsString, matches: &ArgMatches) -> (OsString, io::Error) {
    let python: OsString = matches.get_one("python").cloned().unwrap_or_default();
    let name: String = matches.get_one("name").cloned().unwrap_or_default();
    let mut words = vec![python.clone()];
    words.extend(["-c", include_str!("install.py"), &name].map(OsString::from));
    words.extend([mos, "jupyter".into()]);
    words.extend(mosrun_option(matches));
    words.push("--start".into());
    let error = exec(&python, &words);
    (python, error)
}

/// Becomes the kernel, so that Jupyter's signals reach it. Returns as [`install`] does.
fn start(mos: &OsStr, matches: &ArgMatches, kernel: Vec<OsString>) -> (OsString, io::Error) {
    set_variable(workers::KERNEL, Some(mos));
    // Jupyter itself may run in a job.
    workers::forget_count();
    let failure = match Client::connect(&Paths::from_env()).map(drop) {
        Ok(()) => {
            let mut words = vec!["mosrun".into(), "--workers".into(), "--quiet".into()];
            words.extend(mosrun_option(matches));
            words.push("--".into());
            mosrun::run(&[&words[..], &kernel].concat());
            workers::forget_count();
            "mosrun has failed; see the log of Jupyter".to_owned()
        }
        Err(error) => error.to_string(),
    };
    eprintln!("{NAME}: the kernel runs on this machine only: {failure}");
    set_variable(FAILURE, Some(failure.as_ref()));
    if let Err(error) = workers::export_python_hook() {
        eprintln!("{NAME}: {error}");
    }
    let error = exec(&kernel[0], &kernel);
    (kernel[0].clone(), error)
}
