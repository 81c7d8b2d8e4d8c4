//! mosd, the per-node daemon: one event loop (`server`) and the subsystems that it drives.
//! See `docs/internals/mosd.md`.

mod batch;
mod clients;
mod cluster;
mod daemon;
mod diagnosis;
mod events;
mod files;
mod freezer;
mod monitor;
mod net;
mod policy;
mod queue;
mod requests;
mod routing;
mod sched;
mod server;

use crate::sys::unix;
use cluster::Settings;
pub use daemon::Options;
use daemon::Side;
pub(crate) use diagnosis::bandwidth::measure as measure_bandwidth;
pub use diagnosis::diagnose;
use net::outgoing;
pub use policy::read_report;
pub(crate) use server::IGNORE_SIGNALS;

/// The environment variable that holds the log filter. Not `RUST_LOG`, which users' programs may read.
pub const LOG_FILTER: &str = "MOS_LOG";

/// Runs mosd until SIGTERM, or starts it in the background. An error is a message for the user.
pub fn run(options: &Options) -> Result<(), String> {
    let settings = Settings::load(&options.paths, options.await_map)?;
    // The inherited umask may leave files writable by others.
    unix::umask(0o022);
    // The lock belongs to the open file, so the daemon inherits it.
    let lock = daemon::lock(&options.paths)?;
    events::start_logging(LOG_FILTER, options.paths.log());
    if options.foreground {
        return server::start(settings, options, &lock)?.serve(lock);
    }
    let startup = match daemon::background(&options.paths)? {
        Side::Parent(error) => return error.map_or(Ok(()), Err),
        Side::Daemon(startup) => startup,
    };
    let written = lock.write_pid().map_err(|error| error.to_string());
    match written.and_then(|()| server::start(settings, options, &lock)) {
        Ok(mut server) => {
            startup.succeeded().map_err(|error| error.to_string())?;
            server.serve(lock)
        }
        Err(why) => {
            startup.failed(&why);
            Err(why)
        }
    }
}
