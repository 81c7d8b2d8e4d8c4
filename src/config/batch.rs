//! `batch.conf`: whose batch jobs a node accepts.

use std::fmt;
use std::path::Path;

use super::ConfigError;
use super::lines::{data_lines, read_text};

/// The settings. Both are off by default, so that an upgrade enables nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchConf {
    pub accept: bool,
    /// Whether `accept` includes root's jobs.
    pub root: bool,
}

impl BatchConf {
    /// # Errors
    ///
    /// Names the file and the invalid line.
    pub fn read(file: &Path) -> Result<BatchConf, ConfigError> {
        BatchConf::parse(&read_text(file)?.unwrap_or_default(), file)
    }

    fn parse(text: &str, file: &Path) -> Result<BatchConf, ConfigError> {
        let mut conf = BatchConf::default();
        for (number, line) in data_lines(text) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["accept", value @ ("yes" | "no")] => conf.accept = value == "yes",
                ["root", value @ ("yes" | "no")] => conf.root = value == "yes",
                _ => {
                    let what = "expected \"accept\" or \"root\", followed by \"yes\" or \"no\"";
                    return Err(ConfigError::new(file, number, what));
                }
            }
        }
        Ok(conf)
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
        let parse = |text| BatchConf::parse(text, Path::new("f"));
        assert!(!parse("").unwrap().accept);
        assert!(!parse(include_str!("../../conf/batch.conf")).unwrap().accept);
        assert!(!parse("accept yes").unwrap().root);
        assert_eq!(parse("accept yes\nroot maybe").unwrap_err().line, 2);
    }
}
