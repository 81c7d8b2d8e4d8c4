//! The commands. The binary acts by `argv[0]`, or by its first argument when called as `mos`.

#[macro_use]
mod output;

mod at;
mod attributes;
mod bench;
mod check;
mod checkpoint;
mod cleanup;
mod cluster;
mod common;
mod dialog;
mod encoding;
mod install;
mod internal;
mod job_ids;
mod jupyter;
mod mos_autoconf;
mod mos_in_job;
mod mosbestnode;
mod mosconf;
mod mosctl;
mod mosd;
mod moskillall;
mod mosmigrate;
mod mosmon;
mod mospipe;
mod mosps;
mod mosq;
mod mosrun;
mod mossetpe;
mod mostestload;
mod mostimeof;
mod mrc;
mod nproc;
mod playground;
mod proc;
mod queue;
mod selection;
mod simulate;
mod syscalls;
mod up;
mod workers;

use std::ffi::OsString;
use std::path::Path;

use crate::sys::{process, unix};
use clap::Command;

use common::{USAGE, fail};

/// Given all arguments, the name first; gives the exit status.
type Run = fn(&[OsString]) -> i32;

/// One command.
struct Applet {
    name: &'static str,
    command: fn() -> Command,
    run: Run,
}

/// Commands that write what all users read, and so whatever the mask of who calls them.
const CONFIGURING: &[&str] = &["mosconf", "mos_autoconf", "mos_in_job"];
/// The usual mask of new files.
const PUBLIC: u32 = 0o022;

impl Applet {
    /// It is called by its name alone, too.
    fn has_own_name(&self) -> bool {
        self.name.starts_with("mos") || self.name == "mrc"
    }

    fn start(&self, args: &[OsString]) -> i32 {
        output::is_of(self.name);
        if CONFIGURING.contains(&self.name) {
            unix::umask(PUBLIC);
        }
        match selection::for_viewing(self, args) {
            Ok(()) => (self.run)(args),
            Err(error) => fail(self.name, error),
        }
    }
}

/// The headings of `mos --help`, each with the names of its commands.
const GROUPS: [(&str, &str); 6] = [
    ("Getting started", "up mosrun jupyter down playground"),
    (
        "Watching and controlling jobs",
        "mosps mosmon mosq mosmigrate moskillall mostimeof",
    ),
    (
        "Other ways to run programs",
        "mosbatch mospipe mrc mosrc mosenv mosnative",
    ),
    ("Information", "nproc mosbestnode check syscalls attributes"),
    (
        "Administration",
        "mosctl mosd mosconf mossetpe mos_autoconf mos_in_job",
    ),
    ("Testing", "at mostestload bench simulate"),
];

/// All commands.
const APPLETS: &[Applet] = &[
    Applet {
        name: "mosrun",
        command: mosrun::command,
        run: mosrun::run,
    },
    Applet {
        name: "mosenv",
        command: mosrun::command_env,
        run: mosrun::run_env,
    },
    Applet {
        name: "mosnative",
        command: mosrun::command_native,
        run: mosrun::run_native,
    },
    Applet {
        name: "mosbatch",
        command: mosrun::command_batch,
        run: mosrun::run_batch,
    },
    Applet {
        name: "mrc",
        command: mrc::command,
        run: mrc::run,
    },
    Applet {
        name: "mosrc",
        command: mrc::command_mosrc,
        run: mrc::run,
    },
    Applet {
        name: "mospipe",
        command: mospipe::command,
        run: mospipe::run,
    },
    Applet {
        name: "mosd",
        command: mosd::command,
        run: mosd::run,
    },
    Applet {
        name: "mosps",
        command: mosps::command,
        run: mosps::run,
    },
    Applet {
        name: "mosq",
        command: mosq::command,
        run: mosq::run,
    },
    Applet {
        name: "mosmigrate",
        command: mosmigrate::command,
        run: mosmigrate::run,
    },
    Applet {
        name: "moskillall",
        command: moskillall::command,
        run: moskillall::run,
    },
    Applet {
        name: "mostimeof",
        command: mostimeof::command,
        run: mostimeof::run,
    },
    Applet {
        name: "mosbestnode",
        command: mosbestnode::command,
        run: mosbestnode::run,
    },
    Applet {
        name: "mosctl",
        command: mosctl::command,
        run: mosctl::run,
    },
    Applet {
        name: "mosmon",
        command: mosmon::command,
        run: mosmon::run,
    },
    Applet {
        name: "mossetpe",
        command: mossetpe::command,
        run: mossetpe::run,
    },
    Applet {
        name: "mosconf",
        command: mosconf::command,
        run: mosconf::run,
    },
    Applet {
        name: "mos_autoconf",
        command: mos_autoconf::command,
        run: mos_autoconf::run,
    },
    Applet {
        name: "mos_in_job",
        command: mos_in_job::command,
        run: mos_in_job::run,
    },
    Applet {
        name: "mostestload",
        command: mostestload::command,
        run: mostestload::run,
    },
    Applet {
        name: "up",
        command: up::command_up,
        run: up::run_up,
    },
    Applet {
        name: "down",
        command: up::command_down,
        run: up::run_down,
    },
    Applet {
        name: "jupyter",
        command: jupyter::command,
        run: jupyter::run,
    },
    Applet {
        name: "playground",
        command: playground::command,
        run: playground::run,
    },
    Applet {
        name: "at",
        command: at::command,
        run: at::run,
    },
    Applet {
        name: "nproc",
        command: nproc::command,
        run: nproc::run,
    },
    Applet {
        name: "bench",
        command: bench::command,
        run: bench::run,
    },
    Applet {
        name: "check",
        command: check::command,
        run: check::run,
    },
    Applet {
        name: "simulate",
        command: simulate::command,
        run: simulate::run,
    },
    Applet {
        name: "syscalls",
        command: syscalls::command,
        run: syscalls::run,
    },
    Applet {
        name: "attributes",
        command: attributes::command,
        run: attributes::run,
    },
];

/// Runs the command that the arguments of this process name, and exits with its status.
pub fn main() -> ! {
    // MOSIX's manual has mosrun installed set-user-ID where only some may call it. It needs no right that its caller has not.
    let is_set_id = process::give_up_set_id().unwrap_or_else(|error| {
        eprintln!("mos: cannot drop set-user-ID or set-group-ID privileges: {error}");
        std::process::exit(1)
    });
    // An ignored SIGCHLD would make every wait fail. `sys::launch` restores it for the user's program.
    unix::heed_children();
    let args: Vec<OsString> = std::env::args_os().collect();
    std::process::exit(dispatch(&args, is_set_id));
}

/// Programs that mos starts itself, by `argv[0]` only.
const INTERNAL: &[(&str, Run)] = &[
    (playground::spin::NAME, playground::spin::run),
    (crate::home::program::TOOL_WRAPPER, workers::tool::run),
    (jupyter::recount::NAME, jupyter::recount::run),
    (bench::INSIDE, bench::run_inside),
    (bench::worker::NAME, bench::worker::run),
    (bench::makespan::OUTSIDE, bench::makespan::run_outside),
    (bench::makespan::NAME, bench::makespan::run),
];

/// The only one whose file may be set-user-ID or set-group-ID.
const FOR_WRAPPERS: &str = "mosrun";

/// Finds the applet that is meant and runs it. `is_set_id`: this program's file is set-user-ID or set-group-ID.
fn dispatch(args: &[OsString], is_set_id: bool) -> i32 {
    let called = args
        .first()
        .map(Path::new)
        .and_then(Path::file_name)
        .unwrap_or_default()
        .to_string_lossy();
    if let Some((_, run)) = INTERNAL.iter().find(|(name, _)| *name == called) {
        return run(args);
    }
    if let Some(status) = internal::run(&called, &args[1.min(args.len())..]) {
        return status;
    }
    let meant = meant(&called, args);
    let name = meant.map_or("mos", |(applet, _)| applet.name);
    if is_set_id && name != FOR_WRAPPERS {
        return fail(
            name,
            "refusing to run set-user-ID or set-group-ID; only a separate copy for mosrun may have these mode bits",
        );
    }
    match meant {
        Some((applet, args)) => applet.start(args),
        None => about_all(args),
    }
}

/// What `mos` does itself.
fn about_all(args: &[OsString]) -> i32 {
    let Some(word) = args.get(1).map(|word| word.to_string_lossy()) else {
        list();
        return 0;
    };
    match &*word {
        "--install" => {
            unix::umask(PUBLIC);
            install::run(&args[1..])
        }
        _ if word == "--job" || word.starts_with("--job=") => selection::run_in_job(&args[1..]),
        "--help" | "-h" | "help" => {
            list();
            0
        }
        "--version" | "-V" => {
            println!("mos {}", env!("MOS_VERSION"));
            0
        }
        _ => {
            eprintln!("mos: unknown command \"{word}\" (see \"mos --help\")");
            USAGE
        }
    }
}

/// The applet that is called by its own name, or named by the first argument; its arguments.
fn meant<'a>(called: &str, args: &'a [OsString]) -> Option<(&'static Applet, &'a [OsString])> {
    if let Some(applet) = APPLETS.iter().find(|applet| applet.name == called) {
        return Some((applet, args));
    }
    let applet = find(&args.get(1)?.to_string_lossy())?;
    Some((applet, &args[1..]))
}

/// The applet of this name, with or without its "mos".
fn find(word: &str) -> Option<&'static Applet> {
    APPLETS
        .iter()
        .find(|applet| applet.name == word || applet.name.strip_prefix("mos") == Some(word))
}

fn list() {
    println!(
        "mos {}: migrate running processes between the nodes of a cluster",
        env!("CARGO_PKG_VERSION")
    );
    for (heading, names) in GROUPS {
        println!();
        println!("{heading}:");
        for applet in names.split(' ').filter_map(find) {
            let about = (applet.command)()
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let prefix = if applet.has_own_name() { "" } else { "mos " };
            println!("  {:<14} {about}", format!("{prefix}{}", applet.name));
        }
    }
    println!();
    println!("Each command can also be run as \"mos NAME\"; \"mos run\" is \"mosrun\".");
    println!(
        "To install these commands in DIR (default: next to this binary): mos --install [DIR]"
    );
    println!("To try mos without any setup: mos playground");
    println!("To spread a command over machines that ssh reaches: mos up HOST... -- COMMAND");
    println!("To watch such a command in a Slurm job: mos --job ID ps, or mos --job ID mon");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_line_is_sound() {
        for applet in APPLETS {
            let command = (applet.command)();
            assert_eq!(command.get_name(), applet.name);
            assert!(
                command.get_about().is_some(),
                "{} has no description",
                applet.name
            );
            command.debug_assert();
        }
    }

    #[test]
    fn every_command_is_in_one_group() {
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|it| it.1.split(' ')));
        let mut all = Vec::from_iter(APPLETS.iter().map(|it| it.name));
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn names_work_with_and_without_mos() {
        assert_eq!(find("d").map(|applet| applet.name), Some("mosd"));
        assert_eq!(find("mosd").map(|applet| applet.name), Some("mosd"));
        assert_eq!(find("at").map(|applet| applet.name), Some("at"));
        assert!(find("").is_none());
    }
}
