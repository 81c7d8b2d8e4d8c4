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
    hides_arguments: bool,
    /// The file has been read at least once.
    is_loaded: bool,
    /// The last text without syntax errors. A copy on disk outlasts mosd.
    valid: Option<String>,
    outage_timeout: Duration,
}

impl Settings {
    pub fn conf(&self) -> &QueueConf {
        &self.conf
    }

    pub fn hides_arguments(&self) -> bool {
        self.hides_arguments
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
        let mut changed = source != self.source || !self.is_loaded;
        if changed {
            self.source = source;
            self.apply(paths);
            self.is_loaded = true;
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
        let (file, copy) = (paths.queue(), paths.var().join("queue.conf.valid"));
        let Some(source) = &self.source else {
            let _ = std::fs::remove_file(copy);
            *self = Settings::default();
            return;
        };
        self.valid = self
            .valid
            .take()
            .or_else(|| read_text(&copy).ok().flatten());
        let mut warnings = match source {
            Err(why) => vec![why.clone()],
            // A file that is being rewritten is empty for a moment, which must not lift the limits.
            Ok(text)
                if text.is_empty()
                    && (self.conf != QueueConf::default() || self.hides_arguments) =>
            {
                vec![format!(
                    "{} is empty; remove it to get the defaults",
                    file.display()
                )]
            }
            Ok(text) => QueueConf::syntax_errors(text, paths)
                .iter()
                .map(ToString::to_string)
                .collect(),
        };
        let text = source.as_deref().unwrap_or_default();
        if warnings.is_empty() {
            self.valid = Some(text.to_owned());
            if let Err(error) = std::fs::write(&copy, text) {
                log::warn!("cannot write {}: {error}", copy.display());
            }
        } else if self.valid.is_some() {
            warnings[0] += "; the previous settings apply";
        }
        let (text, mut needed) = (self.valid.as_deref().unwrap_or(text), Uids::new());
        let mut find = |name: &str| *needed.entry(name.into()).or_insert(self.users.uid(name));
        let (conf, errors) = QueueConf::parse_with(text, &file, paths, &mut find);
        self.users.set(needed);
        if warnings.is_empty() {
            warnings.extend(errors.iter().map(ToString::to_string));
        }
        warnings.truncate(MAX_WARNINGS);
        (self.conf, self.warnings) = (conf, warnings);
        self.hides_arguments = QueueConf::hides_arguments(text);
    }
}
