//! Recognizes a process in a record that may outlast it, or be read on another machine.

use std::io;

use serde::{Deserialize, Serialize};

use super::{process, procfs};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Identity {
    boot: String,
    pid_namespace: String,
    pub pid: i32,
    /// In clock ticks since the boot.
    start_time: u64,
}

impl Identity {
    /// Fails if `pid` has exited.
    pub fn of(pid: i32) -> io::Result<Identity> {
        let stat = procfs::stat(pid)?;
        if stat.is_over() {
            return Err(super::errno::gone());
        }
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(Identity {
            boot: boot.trim().to_owned(),
            pid_namespace: procfs::namespace(process::pid(), "pid")?,
            pid,
            start_time: stat.start_time,
        })
    }

    /// False also for a process of another machine or pid namespace.
    pub fn is_running(&self) -> bool {
        Identity::of(self.pid).is_ok_and(|now| now == *self)
    }
}
