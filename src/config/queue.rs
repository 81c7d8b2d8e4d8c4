//! `queue.conf`: the policies of the cluster-wide queue.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::lines::{data_lines, number};
use super::{ConfigError, Paths, read_table};
use crate::sys::accounts;

/// Finds the uid of a user name.
type FindUser<'a> = &'a mut dyn FnMut(&str) -> Option<u32>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueConf {
    /// Interleave the jobs of different users.
    pub fair_share: bool,
    /// Fair-share weights by uid.
    pub weights: BTreeMap<u32, u32>,
    /// Users who may use priorities below the default.
    pub privileged: BTreeSet<u32>,
    /// How many urgent jobs may run regardless of resources.
    pub urgent: u32,
    /// How many jobs each user may run regardless of order and free CPUs.
    pub out_of_order: u32,
    pub max_running: Option<u32>,
    /// Users without privilege may start their jobs with `mosq run`.
    pub user_run: bool,
}

impl Default for QueueConf {
    fn default() -> QueueConf {
        QueueConf {
            fair_share: false,
            weights: BTreeMap::new(),
            privileged: BTreeSet::new(),
            urgent: 0,
            out_of_order: 0,
            max_running: None,
            user_run: true,
        }
    }
}

impl QueueConf {
    /// The largest job count or weight.
    pub const MAX_NUMBER: u32 = 1_000_000;

    /// The valid settings in `text`, and the errors. User names are looked up in the passwd file
    /// under the root of `paths`, and then in the name service, which may block.
    pub fn parse(text: &str, file: &Path, paths: &Paths) -> (QueueConf, Vec<ConfigError>) {
        QueueConf::parse_with(text, file, paths, &mut accounts::user_id)
    }

    /// Like [`QueueConf::parse`], with a replacement for the name service.
    pub fn parse_with(
        text: &str,
        file: &Path,
        paths: &Paths,
        name_service: FindUser,
    ) -> (QueueConf, Vec<ConfigError>) {
        let own = paths.root().join("etc/passwd");
        let passwd = read_table(match own.exists() {
            true => &own,
            false => Path::new("/etc/passwd"),
        });
        let mut find = |user: &str| {
            let local = accounts::entries(&passwd).find(|(name, _)| *name == user);
            local.map(|(_, uid)| uid).or_else(|| name_service(user))
        };
        let (mut conf, mut errors) = (QueueConf::default(), Vec::new());
        for (line, setting) in data_lines(text) {
            if let Err(why) = conf.set(setting, &mut find) {
                errors.push(ConfigError::new(file, line, why));
            }
        }
        (conf, errors)
    }

    /// The errors in `text` other than unknown users, whom a name service may find later.
    pub(crate) fn syntax_errors(text: &str, paths: &Paths) -> Vec<ConfigError> {
        QueueConf::parse_with(text, &paths.queue(), paths, &mut |_| Some(0)).1
    }

    /// The `hide-arguments` setting, which each home applies to its own jobs.
    pub(crate) fn hides_arguments(text: &str) -> bool {
        let values =
            data_lines(text).filter_map(|(_, line)| line.trim().strip_prefix("hide-arguments"));
        values.last().is_some_and(|value| value.trim() != "no")
    }

    pub fn weight(&self, uid: u32) -> u32 {
        self.weights.get(&uid).copied().unwrap_or(1)
    }

    /// Equal for equal policies, however the files spell them.
    pub fn checksum(&self) -> u32 {
        let users = (&self.weights, &self.privileged);
        let limits = (self.urgent, self.out_of_order, self.max_running);
        let text = format!("{users:?}{limits:?}{}{}", self.fair_share, self.user_run);
        crc32fast::hash(text.as_bytes())
    }

    fn set(&mut self, setting: &str, find: FindUser) -> Result<(), String> {
        let count = |text| number(text, "the job count", 0, Self::MAX_NUMBER);
        match setting.split_whitespace().collect::<Vec<_>>()[..] {
            ["fair-share", value @ ("yes" | "no")] => self.fair_share = value == "yes",
            ["user-run", value @ ("yes" | "no")] => self.user_run = value == "yes",
            ["hide-arguments", "yes" | "no"] => {}
            ["urgent", jobs] => self.urgent = count(jobs)?,
            ["out-of-order", jobs] => self.out_of_order = count(jobs)?,
            ["max-running", jobs] => self.max_running = Some(count(jobs)?),
            ["privileged", user] => {
                self.privileged.insert(uid_of(user, find)?);
            }
            ["weight", user, weight] => {
                let weight = number(weight, "the weight", 1, Self::MAX_NUMBER)?;
                self.weights.insert(uid_of(user, find)?, weight);
            }
            _ => {
                return Err(
                    "expected one of: fair-share yes|no, weight USER N, privileged USER, \
                     urgent N, out-of-order N, max-running N, user-run yes|no, hide-arguments yes|no"
                        .into(),
                );
            }
        }
        Ok(())
    }
}

/// The uid of a user given by number or name.
fn uid_of(user: &str, find: FindUser) -> Result<u32, String> {
    let unknown = || format!("user \"{user}\" not found in /etc/passwd or by the name service");
    user.parse().ok().or_else(|| find(user)).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> (QueueConf, Vec<usize>) {
        let (conf, errors) = QueueConf::parse(text, Path::new("f"), &Paths::under("/"));
        (conf, errors.iter().map(|error| error.line).collect())
    }

    #[test]
    fn invalid_lines_are_reported_and_the_others_apply() {
        let (conf, errors) =
            parse("weight root 3 # c\nweight 7 0\nurgent\nprivileged no:one\nmax-running 4");
        assert_eq!(errors, [2, 3, 4]);
        assert_eq!((conf.weight(0), conf.weight(7)), (3, 1));
        assert_eq!(conf.max_running, Some(4));
    }

    #[test]
    fn the_sample_has_the_defaults() {
        let sample = include_str!("../../conf/queue.conf");
        assert_eq!(parse(sample), (QueueConf::default(), vec![]));
    }
}
