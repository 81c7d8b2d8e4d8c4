//! `batch.conf`: whose batch jobs a node accepts.

use std::fmt;
use std::path::{Path, PathBuf};

use super::ConfigError;
use super::gpus::{Gpus, is_uuid};
use super::lines::{data_lines, read_text};

const EXPECTED: &str = "expected one of: accept yes|no, root yes|no, gpus LIST|none, \
                        cgroup /DIRECTORY, enforce-memory yes|no";

/// The settings. Both are off by default, so that an upgrade enables nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchConf {
    pub accept: bool,
    /// Whether `accept` includes root's jobs.
    pub root: bool,
}

/// The settings for the resources of batch jobs.
#[derive(Debug, Default)]
pub(crate) struct BatchResources {
    /// `None` if the devices are to be detected.
    gpus: Option<Vec<String>>,
    /// A delegated cgroup v2, in which each job gets a cgroup.
    pub cgroup: Option<PathBuf>,
    pub enforce_memory: bool,
    /// The lines that these settings came from.
    pub text: String,
}

impl BatchResources {
    /// Call this with mosd's environment.
    pub(crate) fn gpus(&self) -> Gpus {
        let detected = crate::sys::job::count_gpus();
        Gpus::new(self.gpus.as_deref(), detected, |name| {
            std::env::var(name).ok()
        })
    }

    fn set(&mut self, words: &[&str]) -> Result<(), &'static str> {
        match *words {
            ["gpus", "none"] => self.gpus = Some(Vec::new()),
            ["gpus", ref list @ ..] => {
                let mut names = Vec::new();
                for name in list
                    .iter()
                    .flat_map(|it| it.split_terminator(','))
                    .map(str::to_owned)
                {
                    if names.contains(&name) || !is_uuid(&name) && name.parse::<u8>().is_err() {
                        return Err(
                            "expected distinct device numbers or UUIDs, such as \"gpus 0,1\"",
                        );
                    }
                    names.push(name);
                }
                self.gpus = Some(names);
            }
            ["cgroup", path] if path.starts_with('/') => self.cgroup = Some(path.into()),
            ["enforce-memory", "no"] => self.enforce_memory = false,
            ["enforce-memory", "yes"] if self.cgroup.is_some() => self.enforce_memory = true,
            ["enforce-memory", "yes"] => return Err("this needs a \"cgroup\" line before it"),
            _ => return Err(EXPECTED),
        }
        self.text += &(words.join(" ") + "\n");
        Ok(())
    }
}

impl BatchConf {
    /// # Errors
    ///
    /// Names the file and the invalid line.
    pub fn read(file: &Path) -> Result<BatchConf, ConfigError> {
        BatchConf::parse(&read_text(file)?.unwrap_or_default(), file).map(|it| it.0)
    }

    pub(crate) fn read_resources(file: &Path) -> Result<BatchResources, ConfigError> {
        BatchConf::parse(&read_text(file)?.unwrap_or_default(), file).map(|it| it.1)
    }

    fn parse(text: &str, file: &Path) -> Result<(BatchConf, BatchResources), ConfigError> {
        let (mut conf, mut resources) = (BatchConf::default(), BatchResources::default());
        for (number, line) in data_lines(text) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["accept", value @ ("yes" | "no")] => conf.accept = value == "yes",
                ["root", value @ ("yes" | "no")] => conf.root = value == "yes",
                ref words => resources
                    .set(words)
                    .map_err(|why| ConfigError::new(file, number, why))?,
            }
        }
        Ok((conf, resources))
    }
}

impl fmt::Display for BatchConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |on| if on { "yes" } else { "no" };
        writeln!(f, "accept {}\nroot {}", word(self.accept), word(self.root))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_refused_by_default() {
        let parse = |text| BatchConf::parse(text, Path::new("f")).map(|it| it.0);
        assert!(!parse("").unwrap().accept);
        assert!(!parse(include_str!("../../conf/batch.conf")).unwrap().accept);
        assert!(!parse("accept yes").unwrap().root);
        assert_eq!(parse("accept yes\nroot maybe").unwrap_err().line, 2);
    }
}
