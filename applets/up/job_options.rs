//! The job on the command line of `mos up`: a command or a checkpoint, and the options of mosrun for it.

use std::ffi::OsString;
use std::io;
use std::sync::Arc;

use clap::{Arg, ArgGroup, ArgMatches, parser::ValueSource};

use super::saving::{self, Claim, Origin, Prepared, Saving};
use crate::applets::checkpoint::series::Mosd;
use crate::applets::{checkpoint, mosrun};

// By their IDs in the help of mosrun. Any option that its advice names belongs in one of these.

/// A restarted job has these from its checkpoint.
const FOR_COMMAND: [&str; 9] = [
    "workers",
    "local-counts",
    "m",
    "survive",
    "no-survive",
    "retry-tasks",
    "portable",
    "no-portable",
    "C",
];
const FOR_RESTART: [&str; 3] = ["R", "O", "truncate"];
const FOR_BOTH: [&str; 5] = ["summary", "report", "quiet", "A", "N"];

pub fn args() -> Vec<Arg> {
    let mosrun = mosrun::command();
    let adapt = |arg: &Arg| {
        let (id, arg) = (arg.get_id().as_str(), arg.clone());
        let arg = match id {
            "R" => arg,
            _ if FOR_COMMAND.contains(&id) => arg.requires("COMMAND").conflicts_with("restart"),
            _ if FOR_RESTART.contains(&id) => arg.requires("restart").conflicts_with("COMMAND"),
            _ if FOR_BOTH.contains(&id) => arg.requires("job"),
            _ => return None,
        };
        Some((arg.help_heading("Options of mosrun, for COMMAND")).display_order(None))
    };
    mosrun.get_arguments().filter_map(adapt).collect()
}

pub fn group() -> ArgGroup {
    ArgGroup::new("job")
        .args(["COMMAND", "R", "continue"])
        .conflicts_with_all(["system", "rejoin", "join"])
}

/// A job as the user has described it.
pub struct Request {
    /// The arguments of `mosrun --workers`, without the file that `--continue` selects.
    words: Vec<OsString>,
    /// The first word after `--`.
    pub program: Option<OsString>,
    checkpoints: saving::Options,
}

/// A job that is ready to start.
pub struct Job {
    /// The arguments of `mosrun --workers`.
    pub words: Vec<OsString>,
    pub is_restart: bool,
    pub is_portable: bool,
    pub saving: Option<Arc<Saving>>,
    _claim: Option<Claim>,
}

impl Request {
    /// `None` if the command line has no job.
    pub fn of(matches: &ArgMatches) -> Option<io::Result<Request>> {
        (matches.try_contains_id("job").unwrap_or(false)).then(|| Request::read(matches))
    }

    fn read(matches: &ArgMatches) -> io::Result<Request> {
        let text = |id| Some(matches.get_raw(id)?.next()?.to_string_lossy().into_owned());
        let number = |id| text(id).and_then(|it| it.parse::<u32>().ok());
        let command = matches.get_many::<OsString>("COMMAND").unwrap_or_default();
        let origin = match (text("R"), text("continue")) {
            (Some(file), _) => Origin::File(file.into()),
            (None, Some(name)) => Origin::Newest(name),
            (None, None) => Origin::Command(text("C")),
        };
        let mut lasting = Vec::from_iter(super::command_up().get_arguments().cloned());
        lasting.retain(|it| {
            let once = [&FOR_COMMAND[..], &FOR_RESTART, &["COMMAND", "continue"]];
            !once.concat().contains(&it.get_id().as_str())
        });
        let other_files = text("O").as_deref().map(checkpoint::others).transpose();
        let megabytes = u64::from(number("m").unwrap_or(0));
        Ok(Request {
            program: command.clone().next().cloned(),
            words: Vec::from_iter(words(matches, &args()).into_iter().chain(command.cloned())),
            checkpoints: saving::Options {
                origin,
                saves_on_term: matches.get_flag("save-on-term"),
                other_files: other_files.map_err(io::Error::other)?.unwrap_or_default(),
                size: (megabytes << 20).saturating_mul(number("workers").unwrap_or(1).into()),
                lasting_words: words(matches, &lasting),
            },
        })
    }

    /// Call on the job's home, before any node is set up or requested.
    pub fn prepare(&self, mosd: Mosd) -> io::Result<Job> {
        let Prepared {
            restart,
            saving,
            claim,
        } = self.checkpoints.prepare(mosd)?;
        let mut words = self.words.clone();
        if let Some(restart) = &restart
            && matches!(self.checkpoints.origin, Origin::Newest(_))
        {
            eprintln!("mos up: continuing from {}", restart.path.display());
            words.extend(["-R".into(), restart.path.clone().into()]);
        }
        // Options of mosrun may also follow `--`.
        let portability = (words.iter()).rfind(|it| *it == "--portable" || *it == "--no-portable");
        Ok(Job {
            is_portable: match &restart {
                Some(restart) => restart.is_portable(),
                None => portability.is_some_and(|it| it == "--portable"),
            },
            is_restart: restart.is_some(),
            saving: saving.map(Arc::new),
            _claim: claim,
            words,
        })
    }
}

/// Those of `args` that were given. They keep their order, since one may undo another.
fn words(matches: &ArgMatches, args: &[Arg]) -> Vec<OsString> {
    let mut words = Vec::new();
    let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let given = matches.ids().map(|it| it.as_str()).filter(is_given);
    for arg in given.filter_map(|id| args.iter().find(|it| it.get_id() == id)) {
        let mut values = matches.get_raw(arg.get_id().as_str()).unwrap_or_default();
        let mut name = OsString::from(match (arg.get_long(), arg.get_short()) {
            (Some(long), _) => format!("--{long}"),
            (None, Some(short)) => format!("-{short}"),
            (None, None) => {
                words.extend(values.map(Into::into));
                continue;
            }
        });
        match values.next().filter(|_| arg.get_action().takes_values()) {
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

    fn request(line: &str) -> Option<Request> {
        let matches = command_up().try_get_matches_from(line.split(' ')).ok()?;
        Request::of(&matches)?.ok()
    }

    #[test]
    fn options_are_passed_on_in_their_order() {
        assert_eq!(
            args().len(),
            FOR_COMMAND.len() + FOR_RESTART.len() + FOR_BOTH.len()
        );
        let line = "up --no-survive --summary beta -m500 --port 9 --survive --workers=3 -- true";
        assert_eq!(
            request(line).unwrap().words.join(" ".as_ref()),
            "--no-survive --summary -m 500 --survive --workers=3 true"
        );
    }

    #[test]
    fn a_continuation_omits_what_the_checkpoint_has() {
        let line = "up beta gamma --workers=3 -C run -A5 --save-on-term --port 9 -- true";
        let words = request(line).unwrap().checkpoints.lasting_words;
        assert_eq!(
            words.join(" ".as_ref()),
            "beta gamma -A 5 --save-on-term --port 9"
        );
    }

    #[test]
    fn a_restart_takes_only_options_that_can_change() {
        for line in [
            "up -R a.1 -A5 -N2 --truncate",
            "up --sbatch -t5 --continue a --summary",
        ] {
            assert!(request(line).is_some(), "{line}");
        }
        for line in [
            "up -R a.1 -- true",
            "up -R a.1 --continue a",
            "up -R a.1 --workers=2",
            "up --continue a --no-survive",
            "up --continue a --system",
            "up --truncate -- true",
            "up --save-on-term -- true",
        ] {
            assert!(request(line).is_none(), "{line}");
        }
    }
}
