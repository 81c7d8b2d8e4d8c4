//! The command lines of `sbatch`, `squeue`, `scancel` and `scontrol write batch_script`, and the
//! meaning of their output.
//!
//! A cluster's jobs have a random *mark* in the pathname of their script, which no option of the
//! user changes. It is also their default comment, in case a site's wrapper of sbatch copies the
//! script. A job is cancelled only if the listing just before has shown it with the mark, since
//! a controller that loses its state assigns the same IDs again.

use std::collections::{BTreeMap, BTreeSet};

use crate::allocations::policy::calls::{Call, Listed, Listing, Reply, State, Submission};

/// ID, state, CPUs, nodes, start, end, time left, reason, script and comment.
const FORMAT: &str = "--format=%i|%T|%C|%D|%S|%e|%L|%r|%o|%k";
/// For `SLURM_TIME_FORMAT`: the seconds since the epoch, and the time as users see it.
pub const TIME_FORMAT: &str = "%s@%FT%T";
/// Parts of the messages with which sbatch fails because the controller is overloaded.
const BUSY: [&str; 7] = [
    "timed out",
    "no response",
    "Zero Bytes",
    "receive failure",
    "retrying",
    "temporarily",
    "Rate limit",
];

/// What a command that has succeeded has printed.
#[derive(Default)]
pub struct Printed {
    pub stdout: String,
    pub stderr: String,
}

/// The machine on which Slurm's commands run.
pub trait Machine {
    /// Fails with the command's message.
    fn run(&mut self, program: &str, args: &[String]) -> Result<Printed, String>;
    fn seconds_since_epoch(&self) -> f64;
    fn uid(&self) -> u32;
}

#[derive(Default)]
pub struct Client {
    pub mark: String,
    /// The clusters that the user has named or sbatch has chosen. Empty for the local one.
    pub clusters: BTreeSet<String>,
    /// The options and the script.
    arguments: Vec<String>,
    /// sbatch's latest warning, without the numbers that differ between jobs.
    warning: String,
    /// The IDs that sbatch has printed. A listing lacks the mark if the site's wrapper has copied the
    /// script, and the user has given a comment.
    submitted: BTreeMap<String, Script>,
}

/// What is known of the script of a job that sbatch has accepted.
#[derive(Clone, Copy, PartialEq)]
enum Script {
    Unseen,
    Marked,
}

fn is_busy(message: &str) -> bool {
    BUSY.iter().any(|it| message.contains(it))
}

impl Client {
    pub fn new(mark: String, clusters: BTreeSet<String>) -> Client {
        Client {
            mark,
            clusters,
            ..Client::default()
        }
    }

    /// `script` must have the mark in its pathname.
    pub fn set_request(&mut self, output: &str, options: Vec<String>, script: String) {
        let fixed = ["--parsable", "--job-name=mos", "--nodes=1", "--no-requeue"];
        self.arguments = Vec::from(fixed.map(String::from));
        self.arguments.push(format!("--comment={}", self.mark));
        self.arguments.push(format!("--output={output}"));
        // The user's options follow, and so take precedence.
        self.arguments.extend(options);
        self.arguments.push(script);
    }

    pub fn execute(&mut self, call: Call, machine: &mut impl Machine) -> Reply {
        match call {
            Call::Submit => Reply::Submitted(self.submit(machine)),
            Call::List { cancel } => {
                Reply::Listed(self.list(machine, |id| cancel.iter().any(|it| it == id)))
            }
        }
    }

    fn submit(&mut self, machine: &mut impl Machine) -> Submission {
        let printed = match machine.run("sbatch", &self.arguments) {
            Ok(printed) => printed,
            Err(why) => {
                let is_busy = is_busy(&why);
                return Submission::Failed { why, is_busy };
            }
        };
        let line = printed.stdout.trim().lines().last().unwrap_or_default();
        let (id, cluster) = line.split_once(';').unwrap_or((line, ""));
        let id = id.parse::<u64>().is_ok().then(|| id.to_owned());
        if id.is_some() && !cluster.is_empty() {
            self.clusters.insert(cluster.into());
        }
        self.submitted.extend(id.clone().zip(Some(Script::Unseen)));
        let warning = printed.stderr.trim().replace('\n', "; ");
        let kind = warning.replace(|it: char| it.is_ascii_digit(), "");
        let is_new = !kind.is_empty() && std::mem::replace(&mut self.warning, kind.clone()) != kind;
        let warnings = Vec::from_iter(is_new.then_some(warning));
        Submission::Accepted { id, warnings }
    }

    /// Lists the marked jobs, and then cancels those that `cancels` selects by their IDs.
    pub fn list(
        &mut self,
        machine: &mut impl Machine,
        cancels: impl Fn(&str) -> bool,
    ) -> Result<Listing, String> {
        let mut listing = Listing::default();
        let clusters = self.clusters.clone();
        let named = clusters.iter().map(|it| Some(format!("--clusters={it}")));
        for cluster in named.chain(clusters.is_empty().then_some(None)) {
            let mut args = Vec::from_iter(cluster.clone());
            args.extend(["--noheader", "--all", "--states=all", FORMAT].map(String::from));
            args.push(format!("--user={}", machine.uid()));
            let printed = machine.run("squeue", &args)?.stdout;
            let now = machine.seconds_since_epoch();
            let mut ids = Vec::new();
            for line in printed.lines() {
                let Some((id, listed)) = self.parse(line, now) else {
                    continue;
                };
                if !line.contains(&self.mark)
                    && !self.has_marked_script(machine, cluster.as_deref(), id, &listed.state)?
                {
                    continue;
                }
                ids.extend((!listed.state.is_over() && cancels(id)).then(|| id.to_owned()));
                listing.jobs.insert(id.into(), listed);
            }
            if !ids.is_empty() {
                let args = Vec::from_iter(cluster.into_iter().chain(["--quiet".into()]).chain(ids));
                let error = machine.run("scancel", &args).err();
                listing.cancel_error = listing.cancel_error.or(error);
            }
        }
        self.submitted.retain(|id, _| listing.jobs.contains_key(id));
        Ok(listing)
    }

    /// Cancels all marked jobs but the `spared` ones.
    pub fn cancel_all(
        &mut self,
        machine: &mut impl Machine,
        spared: &[String],
    ) -> Result<(), String> {
        let listing = self.list(machine, |id| spared.iter().all(|it| it != id))?;
        listing.cancel_error.map_or(Ok(()), Err)
    }

    /// Asks each time, since a controller that has lost its state assigns the ID again.
    fn has_marked_script(
        &mut self,
        machine: &mut impl Machine,
        cluster: Option<&str>,
        id: &str,
        state: &State,
    ) -> Result<bool, String> {
        let was_marked = self.submitted.get(id) == Some(&Script::Marked);
        // Slurm no longer has its script.
        if state.is_over() || *state == State::Completing {
            return Ok(was_marked);
        }
        let words = cluster
            .into_iter()
            .chain(["write", "batch_script", id, "-"]);
        let is_marked = match machine.run("scontrol", &Vec::from_iter(words.map(String::from))) {
            Ok(script) => script.stdout.contains(&self.mark),
            Err(why) if was_marked || is_busy(&why) => return Err(why),
            Err(_) => false,
        };
        if is_marked {
            self.submitted.insert(id.into(), Script::Marked);
        }
        Ok(is_marked)
    }

    /// `None` unless the line has the mark, or an ID that sbatch has printed.
    fn parse<'a>(&self, line: &'a str, now: f64) -> Option<(&'a str, Listed)> {
        let fields = Vec::from_iter(line.trim().splitn(9, '|'));
        let [id, state, cpus, nodes, start, end, left, reason, marks] = fields[..] else {
            return None;
        };
        // Arrays and heterogeneous jobs have a suffix.
        let plain = id.split(['_', '+']).next()?;
        let may_be_own = marks.contains(&self.mark) || self.submitted.contains_key(plain);
        if !may_be_own || plain.parse::<u64>().is_err() {
            return None;
        }
        let state = parse_state(state, reason);
        // Pre-emption brings the end forward, but leaves the time limit unchanged.
        let end = end.split_once('@').and_then(|it| it.0.parse::<f64>().ok());
        let until_end = end.filter(|_| state == State::Running).map(|it| it - now);
        let time_left_s = match left {
            // The time limit has passed.
            "INVALID" => Some(0.0),
            _ => parse_seconds(left).map(|it| until_end.map_or(it, |end| it.min(end))),
        };
        let listed = Listed {
            state,
            cpus: cpus.parse().unwrap_or(0),
            is_multiple: plain != id || nodes != "1",
            reason: reason.into(),
            start: start.split_once('@').map(|it| it.1.into()),
            time_left_s,
        };
        Some((plain, listed))
    }
}

/// The names are those of squeue(1). A job in an unknown state is kept, and cancelled in the end.
fn parse_state(name: &str, reason: &str) -> State {
    match name {
        "PENDING" if reason.replace('_', " ").contains("requeued held") => State::Stuck,
        "REQUEUE_HOLD" | "SPECIAL_EXIT" | "RESV_DEL_HOLD" => State::Stuck,
        "PENDING" | "REQUEUED" | "REQUEUE_FED" => State::Pending,
        "RUNNING" if reason == "Prolog" => State::Configuring,
        "CONFIGURING" => State::Configuring,
        "SUSPENDED" | "STOPPED" => State::Suspended,
        "COMPLETING" | "STAGE_OUT" => State::Completing,
        "PREEMPTED" | "NODE_FAIL" | "BOOT_FAIL" => State::Interrupted,
        "COMPLETED" | "CANCELLED" | "FAILED" | "TIMEOUT" | "DEADLINE" | "OUT_OF_MEMORY" => {
            State::Ended
        }
        _ => State::Running,
    }
}

/// Parses `[[DAYS-]HOURS:]MINUTES:SECONDS`.
fn parse_seconds(text: &str) -> Option<f64> {
    let parts = text.rsplit([':', '-']).zip([1.0, 60.0, 3600.0, 86_400.0]);
    (parts.map(|(count, unit)| Some(f64::from(count.parse::<u32>().ok()?) * unit))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<(&str, Listed)> {
        Client::new("mos-1f".into(), BTreeSet::new()).parse(line, 1000.0)
    }

    #[test]
    fn only_marked_jobs_are_listed() {
        let id = |marks| {
            let line = format!("7|PENDING|4|1|N/A|N/A|5:00|Priority|{marks}");
            parse(&line).map(|it| it.0.to_owned())
        };
        assert_eq!(id("/a|b/mos-1f|the user's"), Some("7".into()));
        assert_eq!(id("/tmp/copy|mos-1f"), Some("7".into()));
        assert_eq!(id("/a/mos-2e|mos-2e"), None);
        assert_eq!(parse("CLUSTER: other"), None);
    }

    #[test]
    fn jobs_with_several_parts_are_recognized() {
        for (id, nodes, expected) in [("7", 1, false), ("7", 2, true), ("7_[1-3]", 1, true)] {
            let line = format!("{id}|PENDING|4|{nodes}|N/A|N/A|5:00|Priority|mos-1f|");
            let (id, listed) = parse(&line).unwrap();
            assert_eq!(
                (id, listed.is_multiple, listed.start),
                ("7", expected, None)
            );
        }
    }

    #[test]
    fn the_time_left_ends_with_the_grace_time() {
        for (state, end, left, expected) in [
            ("RUNNING", "1030@x", "1-02:03:04", Some(30.0)),
            ("SUSPENDED", "1030@x", "1-02:03:04", Some(93_784.0)),
            ("PENDING", "N/A", "5:00", Some(300.0)),
            ("RUNNING", "900@x", "INVALID", Some(0.0)),
            ("RUNNING", "NONE", "UNLIMITED", None),
        ] {
            let line = format!("7|{state}|4|1|N/A|{end}|{left}|None|mos-1f|");
            assert_eq!(parse(&line).unwrap().1.time_left_s, expected, "{line}");
        }
    }
}
