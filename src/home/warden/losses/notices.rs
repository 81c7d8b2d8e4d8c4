//! Combines the messages about processes that are lost together on one node. This module does no I/O.
//!
//! A job with few processes there gets a message for each. Otherwise a loss that may end the job is reported
//! at once if it is the first or leaves another file incomplete, since the job could exit before a combined message.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::RECENT;
use super::outputs::LeftFiles;
use crate::sys::ids::Pid;

/// The most processes on a node for which each loss has its own message.
const MAX_SEPARATE: usize = 4;
/// How long a combined message waits for a further loss, and how long in all.
const QUIET_TIME: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(10);

/// What the losses in one message have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Circumstances {
    pub node: Ipv4Addr,
    pub cause: String,
    pub remedy: &'static str,
    /// A pool will replace the processes.
    pub is_replaced: bool,
}

pub(crate) struct LostProcess {
    pub pid: Pid,
    pub command: String,
    pub files: LeftFiles,
}

/// Losses of which the user has yet to be told.
pub(crate) struct Notice {
    pub circumstances: Circumstances,
    pub first_pid: Pid,
    /// An earlier message had the same circumstances.
    is_sequel: bool,
    count: usize,
    commands: BTreeSet<String>,
    files: LeftFiles,
    began_at: Instant,
    due_at: Instant,
}

impl Notice {
    /// `place` is the name of the node.
    pub(crate) fn text(&self, place: &str) -> String {
        let Circumstances { cause, remedy, .. } = &self.circumstances;
        let (count, more) = (self.count, if self.is_sequel { " more" } else { "" });
        let commands = Vec::from_iter(self.commands.iter().map(String::as_str)).join(", ");
        let subject = match count {
            1 => format!("process {} ({commands}) was", self.first_pid),
            _ => format!("{count}{more} processes ({commands}) were"),
        };
        format!("{subject} lost on {place}: {cause}{}; {remedy}", self.files)
    }
}

#[derive(Default)]
pub(crate) struct Notices {
    pending: Vec<Notice>,
    /// The last losses on nodes that had many processes.
    recent: HashMap<Circumstances, Instant>,
    /// The processes in combined messages.
    combined: HashMap<Pid, Instant>,
    /// The incomplete files that separate messages have named.
    named: HashMap<String, Instant>,
}

impl Notices {
    /// Returns false if the caller must report the loss now. `others` is the number of the job's
    /// processes that remain on the node.
    pub(crate) fn defer(
        &mut self,
        circumstances: Circumstances,
        process: &LostProcess,
        others: usize,
        now: Instant,
    ) -> bool {
        self.recent.retain(|_, at| now - *at < RECENT);
        self.combined.retain(|_, at| now - *at < RECENT);
        self.named.retain(|_, at| now - *at < RECENT);
        let is_same_node = |it: &Circumstances| it.node == circumstances.node;
        if others < MAX_SEPARATE && !self.recent.keys().any(is_same_node) {
            return false;
        }
        let is_sequel = self.recent.insert(circumstances.clone(), now).is_some();
        let files = &process.files.incomplete;
        let is_known = is_sequel && files.iter().all(|it| self.named.contains_key(it));
        if !is_known && !circumstances.is_replaced {
            self.named.extend(files.iter().map(|it| (it.clone(), now)));
            return false;
        }
        self.combined.insert(process.pid, now);
        let known = (self.pending.iter()).position(|it| it.circumstances == circumstances);
        let index = known.unwrap_or_else(|| {
            self.pending.push(Notice {
                circumstances,
                first_pid: process.pid,
                is_sequel,
                count: 0,
                commands: BTreeSet::new(),
                files: LeftFiles::default(),
                began_at: now,
                due_at: now,
            });
            self.pending.len() - 1
        });
        let notice = &mut self.pending[index];
        notice.count += 1;
        (notice.commands).extend(Some(process.command.clone()).filter(|it| !it.is_empty()));
        notice.files.extend(&process.files);
        notice.due_at = match others {
            0 => now,
            _ => (now + QUIET_TIME).min(notice.began_at + MAX_DELAY),
        };
        true
    }

    pub(crate) fn is_combined(&self, pid: Pid) -> bool {
        self.combined.contains_key(&pid)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pending.iter().map(|it| it.due_at).min()
    }

    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<Notice> {
        Vec::from_iter(self.pending.extract_if(.., |it| it.due_at <= now))
    }

    pub(crate) fn take_all(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Loses `lost` of the `all` processes on a node. Returns how many are reported at once.
    fn lose(
        notices: &mut Notices,
        lost: usize,
        all: usize,
        is_replaced: bool,
        now: Instant,
    ) -> usize {
        let circumstances = Circumstances {
            node: Ipv4Addr::LOCALHOST,
            cause: "cause".into(),
            remedy: "remedy",
            is_replaced,
        };
        let is_separate = |index: &usize| {
            let mut process = LostProcess {
                pid: Pid(*index as i32),
                command: "tool".into(),
                files: LeftFiles::default(),
            };
            process.files.incomplete.insert(format!("/{}", index % 2));
            !notices.defer(circumstances.clone(), &process, all - index, now)
        };
        (1..=lost).filter(is_separate).count()
    }

    fn texts(notices: Vec<Notice>) -> Vec<String> {
        Vec::from_iter(notices.iter().map(|it| it.text("beta")))
    }

    #[test]
    fn few_processes_are_reported_separately() {
        let mut notices = Notices::default();
        assert_eq!(lose(&mut notices, 4, 4, true, Instant::now()), 4);
        assert_eq!(notices.deadline(), None);
    }

    #[test]
    fn the_last_loss_on_a_node_completes_its_message() {
        let (mut notices, now) = (Notices::default(), Instant::now());
        assert_eq!(lose(&mut notices, 32, 32, true, now), 0);
        assert_eq!(
            texts(notices.take_due(now)),
            ["32 processes (tool) were lost on beta: cause; /0, /1 may be incomplete; remedy"]
        );
    }

    #[test]
    fn a_loss_that_may_end_the_job_is_not_delayed() {
        let (mut notices, now) = (Notices::default(), Instant::now());
        // They have two files.
        assert_eq!(lose(&mut notices, 4, 32, false, now), 2);
        assert!(notices.take_due(now).is_empty());
        assert!(texts(notices.take_due(now + QUIET_TIME))[0].starts_with("2 more processes"));
    }
}
