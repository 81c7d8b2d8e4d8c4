//! The signals that init sends to every process at shutdown, and the identity of a boot.

use std::io;

use super::ids::Pid;
use super::unix::{SIGHUP, SIGTERM, SignalFd};
use super::{abi, procfs};

/// Blocks them in this thread, and in the threads and processes that it creates. systemd sends
/// `SIGHUP` as well to the processes of a login session.
pub(crate) fn block_signals() -> io::Result<()> {
    SignalFd::new(&[SIGTERM, SIGHUP]).map(drop)
}

/// Whether a process has been sent `SIGTERM` since [`block_signals`].
pub(crate) fn was_signalled(pid: Pid) -> bool {
    procfs::status(pid.0).is_ok_and(|it| it.shared_pending & abi::bit(SIGTERM) != 0)
}

/// Changes when the machine is rebooted, or the container is restarted.
pub(crate) fn boot_identity() -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let init = procfs::stat(1).map_or(0, |it| it.start_time);
    format!("{} {init}\n", kernel.trim())
}
