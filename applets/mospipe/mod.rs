//! mospipe: connects programs as a shell's pipeline does, each placed for itself.

mod words;

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::config::{Paths, journal};
use crate::home::launch;
use crate::sys::launch::{NOT_STARTED, give, plain};
use crate::sys::poll::{self, Interest};
use crate::sys::unix::{
    self, Ended, Fork, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SignalFd, SignalMask,
};
use crate::sys::{limits, pipe, process};
use clap::{Arg, Command};

use crate::applets::common::{flag, value};
use crate::applets::mosrun::{self, Mistake};
use words::{Stage, Wanted};

const NAME: &str = "mospipe";
/// Of each pipe, where the user may have that: so much can be on its way between two nodes.
const ROOM: u64 = 1 << 20;

pub fn command() -> Command {
    Command::new(NAME)
        .about("run a pipeline whose programs can be placed on different nodes")
        .version(env!("MOS_VERSION"))
        .disable_help_flag(true)
        .override_usage(format!(
            "{NAME} [OPTION]... \"PROGRAM [ARG]...\" [-e] [OPTION]... \"PROGRAM [ARG]...\" ..."
        ))
        .arg(flag(
            "e",
            "Between two programs: also pipe the first one's standard error to the second",
        ))
        .arg(flag("E", "Same as -e"))
        .arg(flag("h", "Start the next program on this node (default)"))
        .arg(flag("b", "Start the next program on the best node"))
        .arg(value(
            "r",
            "HOST",
            "Start the next program on HOST (also -A.B.C.D or -NUMBER)",
        ))
        .arg(flag(
            "F",
            "Start on this node if the requested node is unavailable",
        ))
        .arg(flag("L", "Disable automatic migration"))
        .arg(flag("l", "Enable automatic migration (undo -L)"))
        .arg(flag("g", "Disable automatic freezing"))
        .arg(flag("G", "Enable automatic freezing (undo -g)"))
        .arg(value(
            "m",
            "MB",
            "Use only nodes with at least MB megabytes of free memory",
        ))
        .arg(
            Arg::new("help")
                .long("help")
                .action(clap::ArgAction::Help)
                .help("Print help"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let paths = Paths::from_env();
    let wishes = mosrun::wishes(NAME, &paths);
    let wanted = words::parse(&mosrun::beginning(&wishes), &args[1..]);
    let wanted = wanted.and_then(|mut wanted| {
        if let Wanted::Run(stages) = &mut wanted {
            for stage in stages {
                mosrun::insist(&wishes, &mut stage.options)?;
            }
        }
        Ok(wanted)
    });
    match wanted {
        Ok(Wanted::Run(stages)) => {
            journal::note(&paths, &mosrun::said(NAME, &args[1..]));
            connect(stages).unwrap_or_else(|error| {
                eprintln!("{NAME}: {}", plain(&error));
                NOT_STARTED
            })
        }
        Ok(Wanted::Help) => mosrun::show_help(command()),
        Ok(Wanted::Version) => mosrun::show_version(NAME),
        Err(Mistake(what)) => mosrun::usage(NAME, &what),
    }
}

/// Starts all programs and waits for them; the exit status, which is the last one's.
fn connect(stages: Vec<Stage>) -> io::Result<i32> {
    let mut signals = SignalFd::new(&[SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
    let mut running = Vec::new();
    if let Err(error) = start(stages, signals.before(), &mut running) {
        tell(&running, SIGTERM);
        return Err(error);
    }
    let last = running.last().copied();
    let mut status = Ended::Exited(NOT_STARTED);
    while !running.is_empty() {
        poll::wait(&[(signals.as_raw_fd(), Interest::Read)], None)?;
        while let Some((signal, by_kernel)) = signals.take_with_cause() {
            // A terminal tells all of them.
            if signal != SIGCHLD && !by_kernel {
                tell(&running, signal);
            }
        }
        // Children that were here before this program was are not its own.
        while let Some((pid, how)) = unix::reap(-1, false).unwrap_or_default() {
            // This is how a lost process ends. Its reader cannot tell that the output is incomplete.
            let killed = Ended::Killed(unix::SIGKILL);
            let is_lost = how == killed && running.contains(&pid);
            running.retain(|one| *one != pid);
            if is_lost || Some(pid) == last && status != killed {
                status = how;
            }
        }
    }
    Ok(match status {
        Ended::Exited(status) => status,
        Ended::Killed(signal) => end_likewise(signal),
    })
}

/// Starts them, each connected to the next one. Their numbers are added to `running`.
fn start(stages: Vec<Stage>, mask: SignalMask, running: &mut Vec<i32>) -> io::Result<()> {
    let (count, mut input) = (stages.len(), None);
    for (index, stage) in stages.into_iter().enumerate() {
        let (next, output) = match index + 1 == count {
            true => (None, None),
            false => {
                let (next, output) = io::pipe()?;
                pipe::make_room(&output, ROOM);
                (Some(next.into()), Some(output.into()))
            }
        };
        let ends = Ends { input, output };
        match unix::fork()? {
            Fork::Parent { child } => running.push(child),
            Fork::Child => {
                drop(next);
                let (status, why) = become_program(stage, &ends, mask);
                eprintln!("{NAME}: {why}");
                std::process::exit(status)
            }
        }
        input = next;
    }
    Ok(())
}

fn tell(running: &[i32], signal: i32) {
    for pid in running {
        // It may have given itself to another user, whom this one cannot signal.
        let _ = unix::kill(*pid, signal);
    }
}

/// What a program has in the place of its standard input and output.
struct Ends {
    input: Option<OwnedFd>,
    output: Option<OwnedFd>,
}

/// Returns only if that failed: exit status and message.
fn become_program(stage: Stage, ends: &Ends, mask: SignalMask) -> (i32, String) {
    let errors = ends.output.as_ref().filter(|_| stage.with_errors);
    let wanted = [ends.input.as_ref(), ends.output.as_ref(), errors];
    let prepared = (0..).zip(wanted).try_for_each(|(number, end)| match end {
        Some(end) => give(end, number),
        None => Ok(()),
    });
    if let Err(error) = prepared.and_then(|()| mask.apply()) {
        return (NOT_STARTED, plain(&error));
    }
    launch::exec(stage.options)
}

/// Ends by the signal that has ended the last program, so that whoever waits for this one learns the same. The exit status, should that not be.
fn end_likewise(signal: i32) -> i32 {
    // Its memory is of no interest.
    let _ = limits::set_own(limits::RLIMIT_CORE, (0, 0));
    let _ = process::reset_signals();
    let _ = unix::kill(std::process::id() as i32, signal);
    128 + signal
}
