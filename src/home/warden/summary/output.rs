//! Turns the record into the summary and the report.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use super::document::{Document, State};
use super::report::{NodeTime, Report, rounded};
use super::{Summary, obstacle};
use crate::home::summary::Format;
use crate::home::warden::tree::Tree;
use crate::sys::launch::plain;
use crate::sys::ptrace::exit_trap;
use crate::sys::{socket, terminal};

/// How long a full standard error may delay the end of the job.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

impl Summary {
    /// Writes what was asked for, and lets the parent see the end of the first process.
    pub fn finish(mut self, tree: &Tree, elapsed: Duration) {
        // The listener hangs up before the process has become a zombie, which shows its status.
        let _ = socket::wait_readable(&self.pidfd, EXIT_TIMEOUT);
        self.read_times(tree);
        self.read_channels(tree);
        self.record(tree, self.age_at(self.sampled_at)..elapsed.as_secs_f64());
        let status = exit_trap::wait_status(self.root, &self.pidfd);
        let state = status.map_or(State::Ended, State::of_wait_status);
        let report = self.report(elapsed, state);
        let mut text = match self.request.format {
            Format::Json => serde_json::to_string(&report).unwrap_or_default() + "\n",
            Format::Text => report.to_string(),
            Format::Hint | Format::Silent => {
                self.close_terminal(&report);
                String::new()
            }
        };
        if let Some(mut writer) = self.writer.take() {
            let document = self.document(state, report);
            if let Err(error) = writer.finish(&document) {
                let file = writer.file.path().display();
                text += &format!("mosrun: cannot write {file}: {}\n", plain(&error));
            }
        }
        let is_written = self.write(&text, WRITE_TIMEOUT);
        exit_trap::remove();
        // The caller may read only after it has waited.
        if !is_written && !self.write(&text, WRITE_TIMEOUT) {
            log::info!("cannot write the summary of job {}", self.root);
        }
    }

    pub(super) fn update_report_file(&mut self) {
        let age = self.elapsed();
        if let Some(mut writer) = self.writer.take_if(|it| it.is_due(age)) {
            let report = self.report(age, State::Running);
            writer.update(age, self.document(State::Running, report));
            self.writer = Some(writer);
        }
    }

    fn document(&mut self, state: State, report: Report) -> Document {
        let command = self.request.report.as_ref().map(|it| it.command.clone());
        let job = (command.unwrap_or_default(), state);
        Document::new(job, report, &self.timeline, |it| self.labels.of(it))
    }

    fn report(&mut self, elapsed: Duration, state: State) -> Report {
        let mut times = self.remote_time.clone();
        *times.entry(self.home).or_default() += self.home_time.total();
        let peaks = BTreeMap::from_iter(self.memory.peaks());
        let mut nodes = Vec::from_iter(times.into_iter().map(|(node, time)| {
            let (label, peak) = (self.labels.of(node), peaks.get(&node).copied());
            NodeTime::new(label, node == self.home, time.as_secs_f64(), peak)
        }));
        nodes.sort_by_key(NodeTime::rank);
        let (facts, link_tests) = (self.facts(elapsed), self.traffic.of_link_tests());
        let traffic = self.traffic.total().plus(link_tests);
        log::debug!(
            "unused CPU seconds: {:.1?}",
            self.unused.by_cause(facts.cpus)
        );
        let is_unjudged = !obstacle::can_judge(&facts, state);
        let (total_tasks, seconds_left) = match state {
            State::Running => self.outlook(),
            _ => (None, None),
        };
        Report {
            elapsed_seconds: rounded(facts.elapsed),
            cpu_seconds: rounded(facts.home_time + facts.remote_time),
            average_cpus: rounded(facts.average_cpus()),
            available_cpus: facts.cpus.total(),
            nodes,
            overhead: self.overhead.read(),
            link_test_bytes: link_tests.sent + link_tests.received,
            finished_tasks: self.finished_tasks,
            total_tasks,
            seconds_left,
            migrations: self.migrations,
            bytes_sent: traffic.sent,
            bytes_received: traffic.received,
            bytes_read_directly: self.traffic.direct_bytes(),
            recovery: self.protection.report(),
            journals: self.journals.report(),
            obstacle: obstacle::choose(&facts).filter(|_| !is_unjudged),
            is_unjudged,
            notes: self.notes.clone(),
            repeated_tasks: self.repeated_tasks,
        }
    }

    fn write(&self, text: &str, timeout: Duration) -> bool {
        let Some(mut stderr) = self.stderr.as_ref().filter(|_| !text.is_empty()) else {
            return true;
        };
        socket::wait_writable(stderr, timeout).unwrap_or(false)
            && stderr
                .write_all(terminal::printable(text).as_bytes())
                .is_ok()
    }
}
