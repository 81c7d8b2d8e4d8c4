//! mosd: the daemon of a node.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::config::Paths;
use crate::link::attach;
use crate::node::{self, Options};
use crate::sys::launch::set_variable;
use clap::{Arg, ArgAction, Command, value_parser};

use crate::applets::common::{fail, parse};

pub fn command() -> Command {
    Command::new("mosd")
        .about("run the daemon that makes this machine a cluster node")
        .version(env!("MOS_VERSION"))
        .arg(
            Arg::new("foreground")
                .short('f')
                .long("foreground")
                .action(ArgAction::SetTrue)
                .help("Run in the foreground and log to standard error"),
        )
        .arg(
            Arg::new("await-map")
                .long("await-map")
                .action(ArgAction::SetTrue)
                .help("If mosix.map is missing, run as a single-node cluster until it exists"),
        )
        .arg(
            Arg::new("root")
                .long("root")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Use DIR/etc/mosix instead of /etc/mosix (same as MOSIX_ROOT=DIR)"),
        )
        .arg(
            Arg::new("no-balance")
                .long("no-balance")
                .action(ArgAction::SetTrue)
                .help("Disable automatic migration"),
        )
        .arg(
            Arg::new("cpus")
                .long("cpus")
                .value_name("COUNT")
                .value_parser(value_parser!(u16).range(1..=1024))
                .help("Number of CPUs of this node, if several nodes share the machine"),
        )
        .arg(
            Arg::new("memory")
                .long("memory")
                .value_name("MB")
                .value_parser(value_parser!(u32).range(1..))
                .help("Memory size of this node, if several nodes share the machine"),
        )
        .arg(
            Arg::new("no-userfaultfd")
                .long("no-userfaultfd")
                .action(ArgAction::SetTrue)
                .help("Do not pass /dev/userfaultfd to users' processes"),
        )
        .arg(
            Arg::new("stdio")
                .long("stdio")
                .action(ArgAction::SetTrue)
                .help("Carry a link to the running mosd on standard input and output"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let paths = match matches.get_one::<PathBuf>("root") {
        Some(root) => match std::path::absolute(root) {
            Ok(root) => {
                // The hosts and relays that mosd starts find it through this variable.
                set_variable("MOSIX_ROOT", Some(root.as_os_str()));
                Paths::under(root)
            }
            Err(error) => return fail("mosd", format!("{}: {error}", root.display())),
        },
        None => Paths::from_env(),
    };
    if matches.get_flag("stdio") {
        return attach::over_stdio(&paths).map_or_else(|error| fail("mosd", error), |()| 0);
    }
    match node::run(&Options {
        paths,
        foreground: matches.get_flag("foreground"),
        await_map: matches.get_flag("await-map"),
        balance: !matches.get_flag("no-balance"),
        cpus: matches.get_one("cpus").copied(),
        memory: matches.get_one("memory").copied(),
        lends_device: !matches.get_flag("no-userfaultfd"),
    }) {
        Ok(()) => 0,
        Err(error) => fail("mosd", error),
    }
}
