//! Keeps the contents of `queue.conf` current.

use crate::config::{Paths, QueueConf, read_text};

const MAX_WARNINGS: usize = 10;

#[derive(Default)]
pub struct Settings {
    /// The text that was parsed, or why it could not be read. `None` without a file.
    source: Option<Result<String, String>>,
    conf: QueueConf,
    warnings: Vec<String>,
}

impl Settings {
    pub fn conf(&self) -> &QueueConf {
        &self.conf
    }

    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns whether the file has changed.
    pub fn refresh(&mut self, paths: &Paths) -> bool {
        let file = paths.queue();
        let source = read_text(&file)
            .map_err(|error| error.to_string())
            .transpose();
        if source == self.source {
            return false;
        }
        match &source {
            None => *self = Settings::default(),
            Some(Err(why)) => self.warnings = vec![why.clone()],
            // A file that is being rewritten is empty for a moment, which must not lift the limits.
            Some(Ok(text)) if text.is_empty() && self.conf != QueueConf::default() => {
                let why = "is empty, so the previous settings apply; remove it to get the defaults";
                self.warnings = vec![format!("{} {why}", file.display())];
            }
            Some(Ok(text)) => {
                let (conf, errors) = QueueConf::parse(text, &file, paths);
                self.conf = conf;
                self.warnings = errors
                    .iter()
                    .take(MAX_WARNINGS)
                    .map(ToString::to_string)
                    .collect();
            }
        }
        self.source = source;
        self.warnings.iter().for_each(|why| log::warn!("{why}"));
        true
    }
}
