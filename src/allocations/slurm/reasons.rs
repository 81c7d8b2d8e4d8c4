//! What the user can change about a job that does not start. squeue(1) lists the reasons.

/// The first row applies of which the reason contains all parts.
const ADVICE: [(&[&str], &str); 22] = [
    (&["PartitionTimeLimit"], SHORTER),
    (&["MaxWall"], SHORTER),
    (&["MinutesPerJob"], "request less time or fewer CPUs"),
    (&["Mem", "PerJob"], LESS_MEMORY),
    (&["Mem", "PerNode"], LESS_MEMORY),
    (&["MaxMemPerLimit"], LESS_MEMORY),
    (&["Cpu", "PerJob"], FEWER_CPUS),
    (&["Cpu", "PerNode"], FEWER_CPUS),
    (&["Max", "PerJob"], SMALLER),
    (&["Max", "PerNode"], SMALLER),
    (&["PartitionConfig"], SMALLER),
    (
        &["PartitionNodeLimit"],
        "choose a partition (-p) that allows jobs of one node",
    ),
    (
        &["QOSMin"],
        "request at least the minimum of the QOS, or choose another (--qos)",
    ),
    (&["BadConstraints"], "change --constraint, or request less"),
    (&["DependencyNeverSatisfied"], "remove --dependency"),
    (&["InvalidAccount"], OTHER_ACCOUNT),
    (&["AccountNotAllowed"], OTHER_ACCOUNT),
    (&["InvalidQOS"], OTHER_QOS),
    (&["QOSNotAllowed"], OTHER_QOS),
    (
        &["JobHeldUser"],
        "remove --hold, or run \"scontrol release\"",
    ),
    (&["JobHeldAdmin"], "ask the administrator to release it"),
    (
        &["Grp", "Minutes"],
        "request less time, or choose an account (-A) with more of it left",
    ),
];
const SHORTER: &str = "request a shorter time limit (-t), or another partition or QOS";
const LESS_MEMORY: &str = "request less memory (--mem), or another partition or QOS";
const FEWER_CPUS: &str = "request fewer CPUs (-c) and more --jobs, or another partition or QOS";
const SMALLER: &str = "request fewer CPUs or other resources, or another partition or QOS";
const OTHER_ACCOUNT: &str = "choose another account (-A) or partition";
const OTHER_QOS: &str = "choose another QOS (--qos) or partition";

/// `None` if waiting is enough.
pub fn advice(reason: &str) -> Option<String> {
    let has = |part: &&str| reason.contains(part);
    // This limit is on the time that running jobs have left.
    let row = ADVICE
        .iter()
        .find(|it| it.0.iter().all(has) && !has(&"RunMinutes"));
    if let Some((_, change)) = row {
        Some(format!(
            "a job cannot start as requested ({reason}); {change}"
        ))
    } else if ["PerUser", "PerAccount", "Grp"].iter().any(has) && !has(&"Job") {
        Some(format!(
            "a job waits for a limit on several jobs ({reason}); if it exceeds that by itself, {SMALLER}"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_must_change_gets_advice() {
        for (reason, part) in [
            ("PartitionTimeLimit", "(-t)"),
            ("AssocMaxWallDurationPerJobLimit", "(-t)"),
            ("QOSMaxCpuMinutesPerJobLimit", "less time"),
            ("QOSMaxCpuPerJobLimit", "(-c)"),
            ("QOSMaxMemoryPerNode", "(--mem)"),
            ("AssocGrpCPUMinutesLimit", "(-A)"),
            ("AssocGrpCPURunMinutesLimit", "by itself"),
            ("QOSMaxCpuPerUserLimit", "by itself"),
        ] {
            assert!(advice(reason).unwrap().contains(part), "{reason}");
        }
        for reason in [
            "Priority",
            "PartitionDown",
            "QOSMaxJobsPerUserLimit",
            "None",
        ] {
            assert_eq!(advice(reason), None);
        }
    }
}
