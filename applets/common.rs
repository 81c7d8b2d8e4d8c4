//! What all applets do alike.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;

use crate::home::launch::Options;
use crate::sys::process;
use crate::sys::terminal::printable;
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde::Serialize;

/// An option of one letter without a value, known by that letter.
pub fn flag(letter: &'static str, help: &'static str) -> Arg {
    Arg::new(letter)
        .short(letter.chars().next())
        .action(ArgAction::SetTrue)
        .help(help)
}

/// The same with a value.
pub fn value(letter: &'static str, name: &'static str, help: &'static str) -> Arg {
    Arg::new(letter)
        .short(letter.chars().next())
        .value_name(name)
        .help(help)
}

/// Exit status of a wrong command line.
pub const USAGE: i32 = 2;

/// Reads the command line; otherwise the exit status, the help or the mistake having been shown.
pub fn parse(command: Command, args: &[OsString]) -> Result<ArgMatches, i32> {
    command.try_get_matches_from(args).map_err(|error| {
        if error.use_stderr() {
            eprint!("{}", printable(&error));
            return USAGE;
        }
        print!("{error}");
        0
    })
}

/// Says what went wrong; the exit status.
pub fn fail(applet: &str, what: impl std::fmt::Display) -> i32 {
    eprintln!("{applet}: {what}");
    1
}

/// Says on a terminal what is being done; nothing more if `what` is empty.
pub fn announce(what: &str) {
    if io::stderr().is_terminal() {
        eprint!("\r\x1b[K{what}");
    }
}

/// Before files of the caller are opened: the group that a wrapper (`-p`) has lent is only for starting mosrun.
pub fn leave_wrapper(options: &mut Options) -> io::Result<()> {
    match std::mem::take(&mut options.wrapped) {
        true => process::give_up_group(),
        false => Ok(()),
    }
}

/// An error that names the file that it is about.
pub fn named(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// What `--ron` prints.
pub fn pretty(what: &impl Serialize) -> io::Result<String> {
    let text = ron::ser::to_string_pretty(what, ron::ser::PrettyConfig::default());
    text.map(|text| text + "\n").map_err(io::Error::other)
}

/// A user's text as it is shown: a terminal obeys nothing in it.
pub fn visible(text: &str) -> String {
    text.escape_debug().to_string()
}
