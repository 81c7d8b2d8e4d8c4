//! What `--help` shows of batch jobs.

use clap::{Arg, ArgAction, Command};

use crate::applets::common::{flag, value};

/// Options of mosrun that `mosbatch --help` repeats.
const SHARED: [&str; 21] = [
    "program",
    "q",
    "Q",
    "P",
    "D",
    "J",
    "r",
    "j",
    "F",
    "m",
    "S",
    "E",
    "M",
    "i",
    "z",
    "threads",
    "gpus",
    "time-limit",
    "retry",
    "detach",
    "output",
];

pub fn node_list() -> Arg {
    value("j", "LIST", "Start on a random node of LIST, such as 2-5,8")
}

pub fn options() -> [Arg; 3] {
    [
        flag(
            "E",
            "Run natively on the chosen node, with its files; -E/DIR starts in /DIR",
        ),
        flag(
            "M",
            "Like -E, but migratable, with that node as its home; defaults to -b",
        ),
        flag(
            "i",
            "Read standard input ahead: faster, but unread input is discarded",
        ),
    ]
}

pub fn mosbatch(mosrun: &Command) -> Command {
    let shared = mosrun
        .get_arguments()
        .filter(|arg| SHARED.contains(&arg.get_id().as_str()));
    Command::new("mosbatch")
        .about("run a program natively on another node, with that node's files")
        .version(env!("MOS_VERSION"))
        .disable_help_flag(true)
        .override_usage("mosbatch [OPTION]... PROGRAM [ARG]...\n       mosbatch -SJOBS [OPTION]... COMMANDS-FILE[,FAILED-FILE]")
        .arg(flag("b", "Start on the best node that accepts batch jobs (default)"))
        .arg(flag("h", "Start on this node"))
        .args(shared.map(|arg| arg.clone().help_heading(None)))
        .arg(Arg::new("help").long("help").action(ArgAction::Help).help("Print help").display_order(999))
        .after_help("mosbatch is mosrun -E -b, and accepts its other options. See mosbatch(1) for details.")
}
