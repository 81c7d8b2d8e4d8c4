//! What the manager tells the user: changes on standard error, and the present state in a file.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::Manager;
use crate::allocations::policy::{Halt, Node};
use crate::allocations::relay::State;
use crate::allocations::slurm::reasons;
use crate::config::{Paths, joining, save};

/// The position of the line that is shown even under `--quiet`.
const ADVICE: usize = 1;

pub struct Status {
    file: PathBuf,
    is_quiet: bool,
    saved: String,
    /// What identifies each kind of line that was printed last.
    shown: [Option<String>; 5],
    /// Why Slurm has provided no job or no listing, since the last node has joined.
    troubles: Vec<String>,
    last_warning: String,
    has_warned_of_limit: bool,
}

impl Status {
    pub fn new(paths: &Paths) -> Status {
        Status {
            file: joining::status_file(paths),
            is_quiet: false,
            saved: String::new(),
            shown: Default::default(),
            troubles: Vec::new(),
            last_warning: String::new(),
            has_warned_of_limit: false,
        }
    }

    pub fn set_quiet(&mut self, is_quiet: bool) {
        self.is_quiet = is_quiet;
    }

    pub fn note(&self, text: &str) {
        if !self.is_quiet {
            eprintln!("mos up: {text}");
        }
    }

    pub fn check_deadlines(&mut self, nodes: &[Node]) {
        let late = nodes.iter().find(|it| it.deadline.is_too_near());
        if let Some(node) = late.filter(|_| !self.has_warned_of_limit) {
            self.has_warned_of_limit = true;
            self.warn(&format!(
                "warning: a node's processes may need {:.0} s to leave, and can be lost at its \
                 time limit; request a longer one",
                node.deadline.transfer_s
            ));
        }
    }

    /// Each is printed once, although they alternate during an outage.
    pub fn trouble(&mut self, why: String) {
        if !self.troubles.contains(&why) {
            self.warn(&format!("{why}; mos keeps trying"));
        }
        self.troubles.retain(|it| *it != why);
        self.troubles.push(why);
    }

    pub fn end_trouble(&mut self) {
        self.troubles.clear();
    }

    /// A repeated one is printed once.
    pub fn warn(&mut self, text: &str) {
        if self.last_warning != text {
            eprintln!("mos up: {text}");
            self.last_warning = text.into();
        }
    }
}

pub fn count(number: usize, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

impl Manager {
    /// The part that identifies a change, and the whole line.
    fn pending_line(&self) -> Option<(String, String)> {
        let jobs = self.jobs.as_ref()?;
        let start = jobs.waiting().filter_map(|it| it.start.as_ref()).min();
        let mut reasons = BTreeSet::from_iter(jobs.waiting().map(|it| it.reason.as_str()));
        let jobs = Some(jobs.waiting().count()).filter(|it| *it > 0)?;
        // The scheduler has not looked at such a job yet.
        reasons.remove("None");
        let why = Vec::from_iter(reasons).join(", ");
        let mut line = format!("{} pending", count(jobs, "job is", "jobs are"));
        if why.is_empty() && self.started.is_none() {
            return (!self.options.has_command).then_some((why, line));
        }
        line.extend((!why.is_empty()).then(|| format!(" ({why})")));
        line.extend(start.map(|it| format!("; Slurm expects a start at {it}")));
        Some((why, line))
    }

    fn advice_line(&self) -> Option<String> {
        let mut waiting = self.jobs.as_ref()?.waiting();
        waiting.find_map(|it| reasons::advice(&it.reason))
    }

    fn suspension_line(&self) -> Option<String> {
        let ids = Vec::from_iter(self.jobs.as_ref()?.suspended());
        let jobs = if ids.len() == 1 { "job" } else { "jobs" };
        (!ids.is_empty()).then(|| {
            format!(
                "Slurm has suspended {jobs} {}; processes that cannot continue elsewhere wait until it resumes them",
                ids.join(", ")
            )
        })
    }

    fn halt_line(&self) -> Option<String> {
        if self.relay_is(State::Lost) || self.saver.as_ref().is_some_and(|it| !it.is_finished()) {
            return None;
        }
        let why = match self.policy.halt().filter(|_| !self.has_failed_to_start())? {
            Halt::Failures => "because they keep failing; to resume, run \"mos up --resume\"",
            Halt::CpuHours => "because the CPU hours are used up",
        };
        Some(format!(
            "no more jobs are submitted, {why}; to add a node yourself, submit: {}",
            self.join_command
        ))
    }

    pub(super) fn show_status(&mut self) {
        let frozen = self.demand.frozen;
        let frozen = (frozen > 0).then(|| {
            let processes = count(frozen, "process is", "processes are");
            (
                String::new(),
                format!("{processes} frozen until a node has room"),
            )
        });
        let halt = self.halt_line().map(|it| (it.clone(), it));
        let is_halted = halt.is_some();
        let usable = Vec::from_iter(self.members.all.values().filter(|it| it.takes_guests()));
        let cpus = usable.iter().map(|it| usize::from(it.report.cpus)).sum();
        let nodes = count(usable.len(), "node", "nodes");
        let mut text = format!("{nodes} with {}\n", count(cpus, "CPU", "CPUs"));
        let warnings = [self.advice_line(), self.suspension_line()];
        let [advice, suspension] = warnings.map(|it| it.map(|line| (line.clone(), line)));
        let entries = [self.pending_line(), advice, suspension, frozen, halt];
        for (at, entry) in entries.into_iter().enumerate() {
            let (key, line) = entry.unzip();
            if let Some(line) = line {
                match key == self.status.shown[at] {
                    true => {}
                    false if is_halted || at == ADVICE => self.status.warn(&line),
                    false => self.status.note(&line),
                }
                text += &format!("{line}\n");
            }
            self.status.shown[at] = key;
        }
        let trouble = self.status.troubles.last();
        text.extend(trouble.map(|it| format!("the latest trouble with Slurm was: {it}\n")));
        text.extend(self.relay_line().map(|it| it + "\n"));
        text += &match self.jobs {
            _ if self.relay_is(State::Lost) => "for new nodes, first run \"mos down\"\n".into(),
            Some(_) => format!(
                "{:.1} CPU hours were allocated\n",
                self.policy.used_cpu_hours()
            ),
            None => format!("to add a machine, run this on it: {}\n", self.join_command),
        };
        if !self.options.has_command
            && text != self.status.saved
            && save(&self.status.file, &text, 0o644).is_ok()
        {
            self.status.saved = text;
        }
    }
}
