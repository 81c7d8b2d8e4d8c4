//! Tells the warden why a guest has ended on this node. The deputy sees only the end of its channel.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::migrate::deputy::Meanwhile;
use crate::sys::watchdog;
use crate::wire::ctl_ext::{FromHostExt, OUT_OF_MEMORY};

const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The machine's OOM kills that preceded this host, or that it has attributed to a guest.
static KNOWN_OOM_KILLS: AtomicU64 = AtomicU64::new(u64::MAX);

/// Only the kernel's log names the victims, and users cannot read it.
fn oom_kills() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/vmstat").ok()?;
    let count = text.lines().find_map(|it| it.strip_prefix("oom_kill "));
    count?.parse().ok()
}

/// Call this before the first guest arrives.
pub(crate) fn count_oom_kills() {
    KNOWN_OOM_KILLS.store(oom_kills().unwrap_or(u64::MAX), Relaxed);
}

/// The cause of a guest's death. The host intercepts all other signals.
pub(crate) fn cause_of_death() -> &'static str {
    let total = oom_kills().unwrap_or(0);
    match KNOWN_OOM_KILLS.try_update(Relaxed, Relaxed, |it| (it < total).then(|| it + 1)) {
        Ok(_) => OUT_OF_MEMORY,
        Err(_) => "it was killed there by SIGKILL",
    }
}

/// Waits for the reply, because the end of the channel could otherwise arrive first.
pub(crate) fn report(control: &Mutex<Control>, cause: String) -> io::Result<()> {
    let (message, deadline) = (FromHostExt::Lost(cause), Instant::now() + REPLY_TIMEOUT);
    let mut is_sent = false;
    while !lock(control).is_loss_recorded
        && Instant::now() < deadline
        && !watchdog::is_home_unreachable()
    {
        // A new child has yet to connect.
        is_sent = is_sent || lock(control).try_send(&message);
        control.wait(&[], Some(POLL_INTERVAL))?;
    }
    Ok(())
}
