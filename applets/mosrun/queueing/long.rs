//! The queue's long options. Each implies `-q`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::{Arg, ArgAction};

use super::{QueueOptions, seconds};
use crate::applets::mosrun::wanted::{Mistake, Wanted, mistake};
use crate::home::launch::{Location, Options};
use crate::sys::launch::set_variable;
use crate::wire::queue::Mode;

const THREADS: &str = "OMP_NUM_THREADS";
/// The value that an enclosing job's mosrun, and not the user, gave to [`THREADS`].
const OWN_THREADS: &str = "MOS_QUEUE_THREADS";

/// Name, value and help.
#[rustfmt::skip]
const VALUED: [(&str, &str, &str); 5] = [
    ("threads", "NUMBER", "Reserve NUMBER CPUs on one node; -m is for the whole process"),
    ("gpus", "NUMBER", "Reserve NUMBER GPUs for a native batch job"),
    ("time-limit", "TIME", "Terminate the job after [[DD:]HH:]MM, or 90s, 5m, 2h, 1d"),
    ("retry", "NUMBER", "Run the job again, up to NUMBER times, if its node is lost"),
    ("output", "FILE", "With --detach: append the output to FILE instead of mos-PID.out"),
];

pub fn help() -> impl Iterator<Item = Arg> {
    let option = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let detach = option(
        "detach",
        "Queue the job in the background, print its PID and return",
    );
    let valued = VALUED.map(|(name, value, help)| option(name, help).value_name(value));
    valued
        .into_iter()
        .chain([detach.action(ArgAction::SetTrue)])
}

fn time_limit(text: &str) -> Option<u32> {
    let units = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
    let scaled = |(unit, factor)| {
        text.strip_suffix(unit)?
            .parse::<u32>()
            .ok()?
            .checked_mul(factor)
    };
    seconds(text)
        .or_else(|| units.into_iter().find_map(scaled))
        .filter(|it| *it > 0)
}

impl QueueOptions {
    /// Parses a word that starts with `--`, and returns the words after its value.
    pub fn parse_long<'a>(
        &mut self,
        word: &OsStr,
        after: &'a [OsString],
    ) -> Result<&'a [OsString], Mistake> {
        if !self.is_queued() {
            self.mode = Mode::Required;
        }
        if word == "--detach" {
            self.detaches = true;
            return Ok(after);
        }
        let mut parts = word.as_bytes()[2..]
            .splitn(2, |it| *it == b'=')
            .map(OsStr::from_bytes);
        let given = parts.next().unwrap_or_default();
        let Some((name, ..)) = VALUED.into_iter().find(|it| it.0 == given) else {
            return mistake(format!("unknown option {}", word.display()));
        };
        let (value, after) = match (parts.next(), after) {
            (Some(value), _) => (value, after),
            (None, [value, after @ ..]) => (value.as_os_str(), after),
            (None, []) => return mistake(format!("option --{name} needs a value")),
        };
        let text = value.to_string_lossy();
        let invalid = |form: &str| Mistake(format!("--{name} {text}: expected {form}"));
        let number = |least: u16| {
            text.parse::<u16>()
                .ok()
                .filter(|it| *it >= least)
                .ok_or_else(|| invalid(&format!("a number from {least} to 65535")))
        };
        match name {
            "threads" => (self.threads, self.terms.is_threaded) = (Some(number(1)?), true),
            "gpus" => self.terms.gpus = number(0)?,
            "retry" => self.retries = number(0)?,
            "output" => self.output = Some(value.into()),
            _ => {
                let form = "[[DAYS:]HOURS:]MINUTES, or a positive number followed by s, m, h or d";
                self.terms.limit_seconds = Some(time_limit(&text).ok_or_else(|| invalid(form))?);
            }
        }
        Ok(after)
    }

    /// Checks the complete command line.
    pub fn check(&self, wanted: &Wanted, is_native: bool) -> Result<(), Mistake> {
        let has_relay = match wanted {
            Wanted::Help | Wanted::Version => return Ok(()),
            Wanted::Run(it) | Wanted::Queue(_, it) => {
                is_native && it.start != Location::Home && !it.force
            }
            _ if self.retries > 0 => return mistake("--retry cannot be used with -R or -I"),
            _ => false,
        };
        if self.terms.gpus > 0 && !has_relay {
            return mistake("--gpus requires mosbatch, without -h, -F or -M");
        }
        if self.threads.is_some() && self.processes.is_some() {
            return mistake("--threads cannot be used with -P");
        }
        if self.output.is_some() && !self.detaches {
            return mistake("--output requires --detach");
        }
        if self.mode == Mode::Optional
            && (self.terms.limit_seconds.is_some() || self.detaches || self.retries > 0)
        {
            return mistake("--time-limit, --retry and --detach cannot be used with -Q");
        }
        Ok(())
    }

    pub fn gpus(&self) -> u16 {
        self.terms.gpus
    }

    pub(super) fn cpus(&self) -> u16 {
        self.threads.or(self.processes).unwrap_or(1)
    }

    pub fn total_memory_mb(&self, options: &Options) -> u64 {
        u64::from(options.needmem.unwrap_or(0)) * u64::from(self.processes.unwrap_or(1))
    }

    /// Tells each process of a queued job how many CPUs are reserved for it.
    pub fn export_threads(&self) {
        let given = std::env::var_os(THREADS);
        if self.is_queued() && (given.is_none() || given == std::env::var_os(OWN_THREADS)) {
            for name in [THREADS, OWN_THREADS] {
                set_variable(name, Some(self.threads.unwrap_or(1).to_string().as_ref()));
            }
        }
    }
}
