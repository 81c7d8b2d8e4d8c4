//! What `--help` shows of mosrun, mosenv and mosnative.

use clap::{Arg, ArgAction, Command};

use crate::applets::common::{flag, value};

pub fn command() -> Command {
    describe("mosrun", "run a program that can migrate to other nodes")
}

pub fn command_env() -> Command {
    describe(
        "mosenv",
        "same as mosrun (for MOSIX scripts); both preserve the environment",
    )
}

pub fn command_batch() -> Command {
    super::batch::help::mosbatch(&command())
}

pub fn command_native() -> Command {
    Command::new("mosnative")
        .about("run a non-migratable program from within a program started by mosrun")
        .version(env!("MOS_VERSION"))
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

fn parallel_jobs() -> [Arg; 5] {
    [
        Arg::new("workers")
            .long("workers")
            .value_name("N")
            .num_args(0..=1)
            .require_equals(true)
            .help("Spread process pools and builds over N CPUs (default: all nodes'); implies -b"),
        Arg::new("summary")
            .long("summary")
            .value_name("text|json")
            .num_args(0..=1)
            .require_equals(true)
            .help("When the job ends, report its use of the cluster and the main obstacle"),
        Arg::new("report")
            .long("report")
            .value_name("FILE")
            .help("Write the summary and a timeline of the job to FILE.html or FILE.json"),
        long(
            "quiet",
            "Under --workers, do not show the hosts and their use on a terminal",
        ),
        long(
            "local-counts",
            "Under --workers, let os.cpu_count() and the like count only this node",
        ),
    ]
}

fn placement() -> [Arg; 5] {
    [
        flag("h", "Start on this node, the program's home (default)"),
        flag(
            "b",
            "Start on the best node; place child programs by their past CPU and I/O use",
        ),
        value(
            "r",
            "HOST",
            "Start on HOST (also -A.B.C.D for an address, -NUMBER for a node number)",
        ),
        flag(
            "F",
            "Start on this node if the requested node is unavailable",
        ),
        value(
            "m",
            "MB",
            "Use only nodes with at least MB megabytes of free memory",
        ),
    ]
}

fn migration() -> [Arg; 14] {
    [
        flag("L", "Disable automatic migration"),
        flag("l", "Enable automatic migration (undo -L)"),
        flag(
            "g",
            "Disable automatic freezing (suspending to disk under high load)",
        ),
        flag("G", "Enable automatic freezing (undo -g)"),
        flag("c", "Ignore syscalls and I/O in migration decisions"),
        flag(
            "n",
            "Consider syscalls and I/O in migration decisions (undo -c)",
        ),
        value(
            "d",
            "DECAY",
            "Retain DECAY/10000 of the usage statistics each second (0 to 10000)",
        ),
        long(
            "survive",
            "Resume processes elsewhere when their remote node fails",
        ),
        long(
            "no-survive",
            "Neither take recovery points nor repeat tasks under --workers",
        ),
        long(
            "retry-tasks",
            "Under --workers, repeat the tasks of lost Python workers, even if they write",
        ),
        long("portable", "Use only CPU features that all nodes have"),
        long(
            "no-portable",
            "Use all CPU features of this node (undo --portable)",
        ),
        long(
            "no-intercept",
            "Avoid spurious EINTR; disables the program interface",
        ),
        long("intercept", "Undo --no-intercept"),
    ]
}

fn checkpoints() -> [Arg; 10] {
    [
        value("C", "NAME", "Write checkpoints to NAME.1, NAME.2, ..."),
        value(
            "N",
            "NUMBER",
            "Keep the last NUMBER checkpoints, reusing their file names",
        ),
        value("A", "MINUTES", "Write a checkpoint every MINUTES minutes"),
        long("tree", "Always checkpoint as a process tree, keeping PIDs"),
        value("R", "FILE", "Restart from a checkpoint"),
        value(
            "O",
            "FD=FILE,...",
            "With -R: open FILE instead of the original file of FD",
        ),
        long(
            "truncate",
            "With -R: discard output appended (>>) since the checkpoint",
        ),
        value(
            "I",
            "FILE",
            "Verify a checkpoint and show its program and open files",
        ),
        long("ron", "With -I: print in machine-readable form (RON)"),
        long("json", "Like --ron, but in JSON"),
    ]
}

fn unsupported_syscalls() -> [Arg; 3] {
    [
        flag("e", "Fail the syscall with ENOSYS"),
        flag("w", "Like -e, and print a warning on standard error"),
        flag("u", "Kill the program, as MOSIX does"),
    ]
}

fn other_options() -> [Arg; 5] {
    [
        value(
            "X",
            "DIRECTORY",
            "Make DIRECTORY a private temporary directory (up to 10 times)",
        ),
        flag("z", "Use the first ARG as argv[0]"),
        flag("p", "Drop the group inherited from a set-group-ID wrapper"),
        long("help", "Print help").action(ArgAction::Help),
        long("version", "Print version")
            .short('V')
            .action(ArgAction::Version),
    ]
}

fn usage(name: &str) -> String {
    let forms = [
        "--workers [--summary] [OPTION]... PROGRAM [ARG]...",
        "[-h | -b | -rHOST | -A.B.C.D | -NUMBER] [OPTION]... PROGRAM [ARG]...",
        "-SJOBS [OPTION]... COMMANDS-FILE[,FAILED-FILE]",
        "-RFILE [-OFD=FILE,...] [--truncate] [-b | -rHOST | -NUMBER]",
        "-IFILE [--ron | --json]",
    ];
    forms.map(|form| format!("{name} {form}")).join("\n       ")
}

fn examples(name: &str) -> String {
    format!(
        "Examples:
  {name} --workers python3 job.py    Spread a process pool over the cluster
  {name} ./simulate                  Run a program with automatic migration
  {name} -L -2 ./simulate            Run it on node 2 and keep it there
  {name} -b make -j8                 Spread a build over the cluster
  {name} -b -S50 commands,failed     Run a file of commands, 50 at a time
  {name} -C run -N3 -A60 ./simulate  Write a checkpoint every hour; keep the last three
  {name} -R run.2                    Restart from a checkpoint

See mosrun(1) for details."
    )
}

/// What `--help` shows. Parsing is done here by hand: the forms `-a.b.c.d` and `-{n}` are no options that clap knows.
fn describe(name: &'static str, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .version(env!("MOS_VERSION"))
        .disable_help_flag(true)
        .disable_version_flag(true)
        .override_usage(usage(name))
        .arg(program())
        .next_help_heading("Parallel jobs")
        .args(parallel_jobs())
        .next_help_heading("Placement")
        .args(placement())
        .arg(super::batch::help::node_list())
        .next_help_heading("Batch jobs")
        .args(super::batch::help::options())
        .next_help_heading("Migration")
        .args(migration())
        .next_help_heading("Command lists")
        .arg(value(
            "S",
            "JOBS",
            "Run the lines of COMMANDS-FILE, JOBS at a time; list failures in FAILED-FILE",
        ))
        .next_help_heading("Cluster-wide queue")
        .args(super::queueing::QueueOptions::help())
        .next_help_heading("Checkpoints")
        .args(checkpoints())
        .next_help_heading("Syscalls unsupported on remote nodes (default: migrate home)")
        .args(unsupported_syscalls())
        .next_help_heading("Other options")
        .args(other_options())
        .after_help(examples(name))
}
