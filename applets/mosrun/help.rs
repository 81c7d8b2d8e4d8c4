//! What `--help` shows of mosrun, mosenv and mosnative.

use clap::{Arg, ArgAction, Command};

use crate::common::{flag, value};

pub fn command() -> Command {
    describe(
        "mosrun",
        "runs a program that can move to other nodes while it runs",
    )
}

pub fn command_env() -> Command {
    describe(
        "mosenv",
        "as mosrun, for programs that need all of the environment (mosrun keeps it as well)",
    )
}

pub fn command_native() -> Command {
    Command::new("mosnative")
        .about("runs a program outside of mosrun, from a program that runs under it")
        .version(env!("CARGO_PKG_VERSION"))
        .arg(program())
}

fn program() -> Arg {
    Arg::new("program")
        .value_name("PROGRAM")
        .required(true)
        .num_args(1..)
        .trailing_var_arg(true)
        .allow_hyphen_values(true)
        .help("The program and its arguments")
}

fn long(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .action(ArgAction::SetTrue)
        .help(help)
}

fn of_checkpoints() -> [Arg; 6] {
    [
        value("C", "NAME", "Name of checkpoints"),
        value(
            "N",
            "NUMBER",
            "After so many checkpoints, take the first names again",
        ),
        value("A", "MINUTES", "Take a checkpoint every so many minutes"),
        value("R", "FILE", "Go on from a checkpoint"),
        value(
            "O",
            "FD=FILE,...",
            "With -R: other files for these descriptors",
        ),
        value("I", "FILE", "Show what a checkpoint has open"),
    ]
}

/// What `--help` shows. Parsing is done here by hand: the forms `-a.b.c.d` and `-{n}` are no options that clap knows.
fn describe(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_flag(true)
        .override_usage(format!(
            "{name} [-h | -b | -rHOST | -A.B.C.D | -NUMBER] [OPTION]... PROGRAM [ARG]...\n       {name} -SJOBS [OPTION]... COMMANDS-FILE[,FAILED-FILE]\n       {name} -RFILE [-OFD=FILE,...] [-b | -rHOST | -NUMBER]"
        ))
        .arg(flag("h", "Start at home (the default)"))
        .arg(flag("b", "Start on the best node"))
        .arg(value(
            "r",
            "HOST",
            "Start on this host; -A.B.C.D: at this address; -NUMBER: on the node of this number",
        ))
        .arg(flag("F", "Start here if that node is not available"))
        .arg(value(
            "S",
            "JOBS",
            "Run each line of a file as a command, so many at a time; those that fail are written to another file",
        ))
        .arg(flag("L", "Move by order only"))
        .arg(flag("l", "Move also without order (reverses -L)"))
        .arg(flag("g", "Do not freeze it automatically"))
        .arg(flag("G", "Freezing is allowed (reverses -g)"))
        .arg(value("m", "MB", "Memory that the program needs at most"))
        .arg(flag(
            "e",
            "What is not supported fails with an error (for MOSIX's strict mode, see -u)",
        ))
        .arg(flag("w", "As -e, with a message on standard error"))
        .arg(flag(
            "u",
            "Kill the program when it uses what MOSIX does not support",
        ))
        .arg(flag(
            "p",
            "For a wrapper with a group of its own, which the program is not to have",
        ))
        .arg(flag("z", "The arguments begin with argument 0"))
        .arg(flag(
            "c",
            "System calls do not count when a move is considered",
        ))
        .arg(flag("n", "System calls count (reverses -c)"))
        .arg(value(
            "d",
            "DECAY",
            "Rate of decay of statistics, from 0 to 10000",
        ))
        .args(of_checkpoints())
        .arg(value(
            "X",
            "DIRECTORY",
            "A directory for temporary files that nobody else sees; up to 10 times",
        ))
        .arg(long("tree", "Checkpoints are of all that the program starts, too"))
        .arg(long("ron", "With -I: in RON, for programs to read"))
        .arg(long("survive", "Go on at home if the node dies that the program runs on"))
        .arg(long("portable", "The program uses no more of the processor than all nodes have"))
        .arg(long("no-portable", "It uses all that is here (reverses --portable)"))
        .arg(program())
        .arg(
            Arg::new("help")
                .long("help")
                .action(ArgAction::Help)
                .help("Show this"),
        )
}
