//! mos check: what this machine allows.

mod delegation;

use std::ffi::OsString;

use crate::sys::abilities::{self, Ability, Presence};
use clap::Command;

use crate::applets::common::{fail, parse};
use crate::applets::encoding::Encoding;

pub fn command() -> Command {
    Command::new("check")
        .about("check kernel features and settings, and show how to enable missing ones")
        .args(Encoding::args(
            "Print the results in machine-readable form (RON)",
        ))
}

pub fn run(args: &[OsString]) -> i32 {
    let matches = match parse(command(), args) {
        Ok(matches) => matches,
        Err(status) => return status,
    };
    let mut all = abilities::all();
    delegation::add(&mut all);
    if let Some(encoding) = Encoding::selected(&matches) {
        match encoding.encode(&all) {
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
        "   {:name$}  {:found$}  EFFECT AND REMEDY\n",
        "WHAT", "HERE"
    );
    for one in all {
        let mark = match one.state {
            Presence::Here => "ok",
            Presence::Lacking => "- ",
            Presence::Needed => "!!",
        };
        let mut line = format!("{mark} {:name$}  {:found$}", one.name, one.found);
        if one.state != Presence::Here {
            line += &format!("  {}; fix: {}", one.without, one.how);
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_features_get_a_remedy() {
        let feature = |state, found: &str| Ability {
            name: "feature",
            state,
            found: found.to_owned(),
            without: "effect",
            how: "remedy",
        };
        let text = table(&[
            feature(Presence::Here, "yes"),
            feature(Presence::Lacking, "no"),
            feature(Presence::Needed, "5.10"),
        ]);
        let rows: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            rows,
            [
                "ok feature  yes",
                "-  feature  no    effect; fix: remedy",
                "!! feature  5.10  effect; fix: remedy",
            ]
        );
    }
}
