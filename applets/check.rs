//! mos check: what this machine allows.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};
use mos::sys::abilities::{self, Ability, Presence};

use crate::common::{fail, parse, pretty};

pub fn command() -> Command {
    Command::new("check")
        .about(
            "tells what this machine's kernel allows, what is lost without it, and how to get it",
        )
        .arg(
            Arg::new("ron")
                .long("ron")
                .action(ArgAction::SetTrue)
                .help("Print everything in RON, for programs"),
        )
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let all = abilities::all();
    if matches.get_flag("ron") {
        match pretty(&all) {
            Ok(text) => print!("{text}"),
            Err(error) => return fail("check", error),
        }
    } else {
        print!("{}", table(&all));
    }
    i32::from(all.iter().any(|one| one.state == Presence::Needed))
}

fn table(all: &[Ability]) -> String {
    let width = |of: fn(&Ability) -> usize| all.iter().map(of).max().unwrap_or(0);
    let (name, found) = (width(|one| one.name.len()), width(|one| one.found.len()));
    let mut text = format!(
        "   {:name$}  {:found$}  WITHOUT IT, AND HOW TO GET IT\n",
        "WHAT", "HERE"
    );
    for one in all {
        let mark = match one.state {
            Presence::Here => "ok",
            Presence::Lacking => "- ",
            Presence::Needed => "!!",
        };
        let line = format!(
            "{mark} {:name$}  {:found$}  {}",
            one.name, one.found, one.without
        );
        text.push_str(&line);
        text.push_str(&format!(": {}\n", one.how));
    }
    text
}
