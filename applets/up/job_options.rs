//! The options of mosrun that `mos up` accepts and passes on to its command.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, parser::ValueSource};

use crate::applets::mosrun;

/// By their IDs in the help of mosrun. Any option that its advice names belongs here.
const PASSED: [&str; 13] = [
    "workers",
    "summary",
    "report",
    "quiet",
    "local-counts",
    "m",
    "survive",
    "no-survive",
    "retry-tasks",
    "portable",
    "no-portable",
    "C",
    "A",
];

pub fn args() -> Vec<Arg> {
    let mosrun = mosrun::command();
    let all = mosrun.get_arguments();
    all.filter(|it| PASSED.contains(&it.get_id().as_str()))
        .map(|it| {
            it.clone()
                .requires("COMMAND")
                .help_heading("Options of mosrun, for COMMAND")
                .display_order(None)
        })
        .collect()
}

/// The arguments of mosrun, if there is a command.
pub fn with_command(matches: &ArgMatches) -> Option<Vec<OsString>> {
    let command = matches.try_get_many::<OsString>("COMMAND").ok()??;
    Some(words(matches).into_iter().chain(command.cloned()).collect())
}

/// The given options as arguments of mosrun. They keep their order, since one may undo another.
fn words(matches: &ArgMatches) -> Vec<OsString> {
    let (args, mut words) = (args(), Vec::new());
    let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let given = matches.ids().map(|it| it.as_str()).filter(is_given);
    for arg in given.filter_map(|id| args.iter().find(|it| it.get_id() == id)) {
        let mut name = OsString::from(match (arg.get_long(), arg.get_short()) {
            (Some(long), _) => format!("--{long}"),
            (None, short) => format!("-{}", String::from_iter(short)),
        });
        let value = matches
            .get_raw(arg.get_id().as_str())
            .and_then(|mut it| it.next());
        match value.filter(|_| arg.get_action().takes_values()) {
            Some(value) if arg.is_require_equals_set() => {
                name.extend(["=".as_ref(), value]);
                words.push(name);
            }
            value => words.extend([name].into_iter().chain(value.map(Into::into))),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::applets::up::command_up;

    #[test]
    fn options_are_passed_on_in_their_order() {
        assert_eq!(args().len(), PASSED.len());
        let line = "up --no-survive --summary beta -m500 --port 9 --survive --workers=3 -- true";
        let matches = command_up().get_matches_from(line.split(' '));
        assert_eq!(
            words(&matches).join(" ".as_ref()),
            "--no-survive --summary -m 500 --survive --workers=3"
        );
    }
}
