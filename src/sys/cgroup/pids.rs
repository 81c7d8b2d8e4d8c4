//! Limits on the number of processes and threads.

use super::Cgroups;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PidsLimit {
    pub max: u64,
    pub current: u64,
}

impl Cgroups {
    /// The limit that leaves the least room.
    pub(crate) fn pids_limit(&self) -> Option<PidsLimit> {
        let cgroups = self.ancestors("pids");
        let limits = cgroups.iter().filter_map(|it| {
            Some(PidsLimit {
                max: it.number("pids.max")?,
                current: it.number("pids.current")?,
            })
        });
        limits.min_by_key(|it| it.max.saturating_sub(it.current))
    }
}
