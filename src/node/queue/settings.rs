//! Keeps the contents of `queue.conf` current.

use std::time::{Duration, Instant};

use super::users::{Uids, Users};
use crate::config::{Paths, QueueConf, outage, read_text};

const MAX_WARNINGS: usize = 10;

#[derive(Default)]
pub struct Settings {
    /// The text that was parsed, or why it could not be read. `None` without a file.
    source: Option<Result<String, String>>,
    conf: QueueConf,
    warnings: Vec<String>,
    users: Users,
    outage_timeout: Duration,
}

impl Settings {
    pub fn conf(&self) -> &QueueConf {
        &self.conf
    }

    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(crate) fn outage_timeout(&self) -> Duration {
        self.outage_timeout
    }

    /// Returns whether the file has changed, or more of its users have been found.
    pub fn refresh(&mut self, paths: &Paths) -> bool {
        let source = read_text(&paths.queue())
            .map_err(|error| error.to_string())
            .transpose();
        let mut changed = source != self.source;
        if changed {
            self.source = source;
            self.apply(paths);
        }
        if self.users.poll(Instant::now()) {
            self.apply(paths);
            changed = true;
        }
        if changed {
            self.warnings.iter().for_each(|why| log::warn!("{why}"));
        }
        let timeout = outage::read_or_default(paths);
        std::mem::replace(&mut self.outage_timeout, timeout) != timeout || changed
    }

    fn apply(&mut self, paths: &Paths) {
        let file = paths.queue();
        match &self.source {
            None => *self = Settings::default(),
            Some(Err(why)) => self.warnings = vec![why.clone()],
            // A file that is being rewritten is empty for a moment, which must not lift the limits.
            Some(Ok(text)) if text.is_empty() && self.conf != QueueConf::default() => {
                let why = "is empty, so the previous settings apply; remove it to get the defaults";
                self.warnings = vec![format!("{} {why}", file.display())];
            }
            Some(Ok(text)) => {
                let mut needed = Uids::new();
                let mut find =
                    |name: &str| *needed.entry(name.into()).or_insert(self.users.uid(name));
                let (conf, errors) = QueueConf::parse_with(text, &file, paths, &mut find);
                self.users.set(needed);
                self.conf = conf;
                self.warnings = errors
                    .iter()
                    .take(MAX_WARNINGS)
                    .map(ToString::to_string)
                    .collect();
            }
        }
    }
}
