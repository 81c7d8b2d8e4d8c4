//! CPU bandwidth limits. A cpuset needs no code here, because it shows in the affinity mask.

use std::time::Duration;

use super::{Cgroup, Cgroups, Version, field};

#[derive(Clone, Copy, Debug)]
pub struct CpuQuota {
    /// CPU seconds per second.
    pub cpus: f64,
    /// The CPU time of all processes that share the quota, if it is accounted.
    pub used: Option<Duration>,
}

impl Cgroups {
    /// The lowest quota that applies to the process.
    pub fn cpu_quota(&self) -> Option<CpuQuota> {
        let cgroups = self.ancestors("cpu");
        let limited = cgroups.iter().filter_map(|it| Some((quota(it)?, it)));
        let (cpus, cgroup) = limited.min_by(|a, b| a.0.total_cmp(&b.0))?;
        let used = match cgroup.version {
            Version::V1 => {
                let accounts = self.ancestors("cpuacct");
                let mut same = accounts.iter().filter(|it| it.name == cgroup.name);
                same.find_map(|it| it.number("cpuacct.usage"))
                    .map(Duration::from_nanos)
            }
            Version::V2 => field(&cgroup.text("cpu.stat"), "usage_usec").map(Duration::from_micros),
        };
        Some(CpuQuota { cpus, used })
    }
}

fn quota(cgroup: &Cgroup) -> Option<f64> {
    let (quota, period) = match cgroup.version {
        Version::V1 => (
            cgroup.number("cpu.cfs_quota_us")?,
            cgroup.number("cpu.cfs_period_us")?,
        ),
        Version::V2 => {
            let text = cgroup.text("cpu.max");
            let (quota, period) = text.trim().split_once(' ')?;
            (quota.parse().ok()?, period.parse().ok()?)
        }
    };
    (quota > 0 && period > 0).then(|| quota as f64 / period as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::cgroup::Mock;

    #[test]
    fn quotas_are_read_in_both_versions() {
        let (v1, v2) = (Mock::new(Version::V1), Mock::new(Version::V2));
        v1.set("cpu.cfs_period_us", "100000");
        v1.set("cpu.cfs_quota_us", "-1");
        v2.set("cpu.max", "max 100000");
        assert_eq!([quota(&v1.0), quota(&v2.0)], [None, None]);
        v1.set("cpu.cfs_quota_us", "250000");
        v2.set("cpu.max", "50000 100000");
        assert_eq!([quota(&v1.0), quota(&v2.0)], [Some(2.5), Some(0.5)]);
    }
}
