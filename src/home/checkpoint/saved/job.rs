//! The last section of a checkpoint, which describes the job as a whole.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::os::unix::net::UnixStream;

use serde::{Deserialize, Serialize};

use super::parts::{damaged, read_text};
use crate::config::Paths;
use crate::home::mover::roles::Roles;
use crate::sys::identity::Identity;
use crate::sys::{process, procfs};
use crate::wire::control::After;

/// The exit status of a job that `mos up` has saved and stopped: `EX_TEMPFAIL` of sysexits(3).
pub(crate) const UNFINISHED: u8 = 75;

/// Checkpoints of releases up to 38ef7f4f have none, and get the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobRecord {
    pub roles: Roles,
    /// The first process.
    pub original: Option<Identity>,
    /// The job was to exit after this checkpoint. It did not if the save failed after naming the file.
    pub has_exited: bool,
    /// The status of that exit.
    pub exit_status: u8,
    /// The directories of temporary nodes that the processes have in their environment.
    pub node_directories: BTreeSet<String>,
}

impl JobRecord {
    /// Describes the stopped processes `pids`, whose top is `first`.
    pub fn of(
        first: i32,
        pids: &BTreeSet<i32>,
        then: After,
        warden: &mut UnixStream,
    ) -> io::Result<JobRecord> {
        let mut roles = Roles::ask(warden)?;
        roles.processes.retain(|it| pids.contains(&it.pid));
        if roles.began_ns == 0 {
            // The times of files lag by up to a tick.
            let started = procfs::stat(first)?.start_time as i64 - 1;
            roles.began_ns = process::realtime_ns() - process::boottime_ns()
                + started * procfs::NS_PER_TICK as i64;
        }
        Ok(JobRecord {
            roles,
            original: Identity::of(first).ok(),
            has_exited: then.exit_status().is_some(),
            exit_status: then.exit_status().unwrap_or(0),
            node_directories: pids.iter().filter_map(|it| temporary_node(*it)).collect(),
        })
    }

    /// Reads what remains of the main stream.
    pub(super) fn read(stream: &mut impl Read) -> io::Result<JobRecord> {
        let (mut first, of) = ([0], |error| damaged(&error, "job section"));
        match stream.read(&mut first).map_err(of)? {
            0 => Ok(JobRecord::default()),
            _ => read_text(&mut first.chain(stream)).map_err(of),
        }
    }
}

fn temporary_node(pid: i32) -> Option<String> {
    let environment = std::fs::read(format!("/proc/{}/environ", procfs::living(pid))).ok()?;
    let mut variables = environment.split(|byte| *byte == 0);
    let root = variables.find_map(|it| it.strip_prefix(b"MOSIX_ROOT="))?;
    let root = String::from_utf8(root.to_vec()).ok()?;
    (root.starts_with('/') && Paths::under(&root).is_temporary()).then_some(root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::home::mover::roles::{Role, TaskRole};

    fn read(text: &str) -> io::Result<JobRecord> {
        let length = (text.len() as u32).to_le_bytes();
        JobRecord::read(&mut length.chain(text.as_bytes()))
    }

    #[test]
    fn a_stored_section_is_read() {
        let text = include_str!("../../../../tests/data/stored/checkpoint-job.ron");
        let job = read(text).unwrap();
        assert!(job.has_exited && job.roles.has_workers && job.roles.is_protected);
        assert_eq!(job.exit_status, UNFINISHED);
        let worker = Role {
            pid: 4712,
            is_worker: true,
            has_migrated: true,
            has_pool: true,
            is_helper: true,
            tasks: TaskRole::Exempt,
            flushed_files: 2,
        };
        assert_eq!(job.roles.processes[0], worker);
        // No field was ignored.
        assert_eq!(ron::to_string(&job).unwrap(), text.trim_end());
    }

    #[test]
    fn a_missing_section_is_no_damage() {
        assert_eq!(
            JobRecord::read(&mut io::empty()).unwrap(),
            JobRecord::default()
        );
        assert!(super::super::is_damaged(&read("(roles:").unwrap_err()));
    }
}
