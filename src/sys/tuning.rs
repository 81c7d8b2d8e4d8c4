//! The settings of a process that tune it to one machine.

use std::{fs, io};

use super::errno::check;

const IOPRIO_WHO_PROCESS: libc::c_int = 1;

pub struct Tuning {
    allowed_cpus: u32,
    io_priority: i64,
    oom_score: String,
}

impl Tuning {
    /// # Errors
    ///
    /// If the process has exited.
    pub fn of(pid: i32) -> io::Result<Tuning> {
        let status = fs::read(format!("/proc/{pid}/status"))?;
        let status = String::from_utf8_lossy(&status);
        let mask = status
            .lines()
            .find_map(|line| line.strip_prefix("Cpus_allowed:"));
        let digits = mask
            .unwrap_or_default()
            .chars()
            .filter_map(|digit| digit.to_digit(16));
        // SAFETY: takes no pointers.
        let io_priority =
            check(unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, pid) })?;
        Ok(Tuning {
            allowed_cpus: digits.map(u32::count_ones).sum(),
            io_priority,
            oom_score: fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?,
        })
    }

    /// Names the settings that were changed from `original`.
    pub fn changes(&self, original: &Tuning) -> impl Iterator<Item = &'static str> {
        [
            (
                self.allowed_cpus < original.allowed_cpus,
                "the CPU affinity",
            ),
            (self.io_priority != original.io_priority, "the I/O priority"),
            (
                self.oom_score != original.oom_score,
                "the OOM score adjustment",
            ),
        ]
        .into_iter()
        .filter_map(|(changed, name)| changed.then_some(name))
    }
}
