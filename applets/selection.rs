//! Selects a temporary cluster for a command that was started outside it.
//!
//! The selection is put in `MOSIX_ROOT`, so it also applies to the programs that the command starts.

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal};

use clap::ArgMatches;

use super::common::{USAGE, fail};
use super::{Applet, cluster, mosctl, mosps, up};
use crate::config::Paths;
use crate::config::temporary::{self, Node};
use crate::sys::launch::set_variable;

const ROOT: &str = "MOSIX_ROOT";
/// The commands that can follow `mos --job ID`.
const FOR_JOBS: [&str; 8] = [
    "mosps",
    "mosmon",
    "mosq",
    "mosctl",
    "mostimeof",
    "nproc",
    "mosmigrate",
    "moskillall",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("several clusters are running; {0}")]
    Several(String),
    #[error(transparent)]
    Slurm(#[from] io::Error),
}

/// Whether this command line queries a cluster and changes nothing.
fn only_views(applet: &Applet, args: &[OsString]) -> bool {
    let parsed = || (applet.command)().try_get_matches_from(args);
    let first = |matches: ArgMatches, id| matches.get_one::<String>(id).cloned();
    match applet.name {
        "mosps" => mosps::lists(args),
        "mosmon" | "mostimeof" | "nproc" => parsed().is_ok(),
        "mosctl" => parsed().is_ok_and(|it| {
            first(it, "function").is_some_and(|it| mosctl::QUERIES.contains(&it.as_str()))
        }),
        // A script that waits for its jobs must not succeed because another queue is empty.
        "mosq" => parsed().is_ok_and(|it| {
            matches!(
                first(it, "words").as_deref(),
                None | Some("list" | "listall" | "why" | "shares" | "history")
            )
        }),
        _ => false,
    }
}

/// Lets a command that only views use the user's temporary cluster, if there is no other node.
pub(super) fn for_viewing(applet: &Applet, args: &[OsString]) -> Result<(), Error> {
    if env::var_os(ROOT).is_some_and(|it| !it.is_empty()) || !only_views(applet, args) {
        return Ok(());
    }
    cluster::allow_following();
    if !Paths::from_env().has_node() {
        return select(&temporary::homes());
    }
    if io::stderr().is_terminal()
        && let homes @ [_, ..] = &temporary::homes()[..]
    {
        let (name, how) = (applet.name, temporary::how_to_select(homes));
        eprintln!("{name}: showing the kept cluster; {how}");
    }
    Ok(())
}

fn select(homes: &[Node]) -> Result<(), Error> {
    match homes {
        [] => {}
        [home] => set_variable(ROOT, Some(home.paths.root().as_os_str())),
        _ => return Err(Error::Several(temporary::how_to_select(homes))),
    }
    Ok(())
}

/// `mos --job ID COMMAND...`, given the arguments from `--job` on. Returns the exit status.
pub(super) fn run_in_job(args: &[OsString]) -> i32 {
    let Some((id, applet, args)) = parse_job(args) else {
        let names = FOR_JOBS.map(|it| it.trim_start_matches("mos")).join("|");
        eprintln!("usage: mos --job SLURM-JOB-ID {names} [ARG]...");
        return USAGE;
    };
    let nodes = temporary::nodes().into_iter();
    let (mut homes, servers): (Vec<Node>, Vec<Node>) = nodes
        .filter(|it| it.job.as_ref() == Some(&id))
        .partition(Node::is_home);
    let named = Paths::from_env();
    if homes.iter().any(|it| it.paths == named) {
        homes.retain(|it| it.paths == named);
    }
    let selected = match homes.is_empty() {
        true => up::forward_to_job(&id, servers.first(), args).map(|never| match never {}),
        false => Ok(()),
    };
    match selected.map_err(Error::from).and_then(|()| select(&homes)) {
        Ok(()) => {
            note_web_address(applet, args);
            applet.start(args)
        }
        Err(error) => fail("mos", error),
    }
}

/// The job's ID, the command, and its name and arguments.
fn parse_job(args: &[OsString]) -> Option<(String, &'static Applet, &[OsString])> {
    let (id, rest) = match args.first()?.to_str()?.strip_prefix("--job=") {
        Some(id) => (id, &args[1..]),
        None => (args.get(1)?.to_str()?, &args[2..]),
    };
    // A task of an array is written as ID_INDEX.
    let is_id = id.splitn(2, '_').all(|it| it.parse::<u32>().is_ok());
    let applet = super::find(rest.first()?.to_str()?)?;
    (is_id && FOR_JOBS.contains(&applet.name)).then(|| (id.to_owned(), applet, rest))
}

/// The dashboard prints an address that is valid only on the machine where it runs.
fn note_web_address(applet: &Applet, args: &[OsString]) {
    if applet.name == "mosmon"
        && let Some(host) = up::forwarded_to()
        && let Ok(matches) = (applet.command)().try_get_matches_from(args)
        && let Some(address) = matches.get_one::<std::net::SocketAddr>("web")
        && address.ip().is_loopback()
    {
        let port = address.port();
        eprintln!("mosmon: serving on {host}; to connect: ssh -L {port}:{address} {host}");
    }
}
