//! mosd: one for each node. It accepts the connections of other nodes, authenticates them, and hands each to the local process
//! it is for; it knows which nodes are alive; and it answers the tools of this node. All in one loop, and nothing that it
//! could not learn again: wardens and hosts register anew with a mosd that was restarted.

mod addresses;
mod admission;
mod balancing;
mod batch;
mod channels;
mod clients;
mod contents;
mod daemon;
mod foster;
mod freezing;
mod hall;
mod impatient;
mod incoming;
mod mailboxes;
mod measure;
mod modes;
mod names;
mod neighbours;
mod nested;
mod options;
mod orders;
mod outgoing;
mod peers;
mod processors;
mod profiles;
mod questions;
mod queue;
mod queue_events;
mod reach;
mod releases;
mod report;
mod server;
mod settle;
mod shelf;
mod starts;
mod state;
mod wardens;

use std::io::Write;

use crate::config::Fingerprint;
use crate::sys::unix;
use daemon::Side;
use modes::Modes;
pub use options::Options;
pub use report::read_report;
use state::{Policy, Server};

/// The variable that says how much all parts of the system tell of their work. Not `RUST_LOG`: users' programs may obey that.
pub const LOG_FILTER: &str = "MOS_LOG";

/// Runs mosd until it is told to end (SIGTERM), or, in the background, starts it.
///
/// # Errors
///
/// In words: what is wrong and what to do.
pub fn run(options: &Options) -> Result<(), String> {
    let modes = Modes::load(&options.paths.state());
    let instead = modes.overrides();
    let fingerprint = Fingerprint::of(&options.paths, &instead);
    let config = orders::read_config(&options.paths, &instead, options.await_map)?;
    let policy = Policy::new(modes, fingerprint, options.await_map);
    // Whoever started us may be careless: nobody else writes to our files.
    unix::umask(0o022);
    if options.foreground {
        log_to_stderr();
        let lock = daemon::lock(&options.paths)?;
        let mut server = Server::new(config, policy, options, &lock)?;
        server.serve(lock)
    } else {
        // The lock belongs to whoever has the file open: the daemon inherits it.
        let lock = daemon::lock(&options.paths)?;
        match daemon::background(&options.paths)? {
            Side::Starter(None) => Ok(()),
            Side::Starter(Some(error)) => Err(error),
            Side::Daemon(report) => {
                log_to_stderr();
                let started = lock
                    .note_pid()
                    .map_err(|error| error.to_string())
                    .and_then(|()| Server::new(config, policy, options, &lock));
                match started {
                    Ok(mut server) => {
                        report.up().map_err(|error| error.to_string())?;
                        server.serve(lock)
                    }
                    Err(why) => {
                        report.failed(&why);
                        Err(why)
                    }
                }
            }
        }
    }
}

fn log_to_stderr() {
    let environment = env_logger::Env::new().filter_or(LOG_FILTER, "info");
    // A second logger in one process (tests) is refused, which does no harm.
    let _ = env_logger::Builder::from_env(environment)
        .format(|out, record| {
            writeln!(
                out,
                "mosd[{}]: {}: {}",
                std::process::id(),
                record.level(),
                record.args().to_string().replace(char::is_control, "?")
            )
        })
        .try_init();
}
