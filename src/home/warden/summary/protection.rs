//! What the job's recovery points have sent and covered, as its hosts report it.

use std::fmt;

use serde::Serialize;

use super::report::rounded;
use crate::image::store::journal::Usage;

#[derive(Default)]
pub struct ProtectionTotals(Usage);

impl ProtectionTotals {
    pub fn add(&mut self, usage: Usage) {
        self.0.bytes = self.0.bytes.saturating_add(usage.bytes);
        self.0.protected_ns = self.0.protected_ns.saturating_add(usage.protected_ns);
        self.0.cpu_ns = self.0.cpu_ns.saturating_add(usage.cpu_ns);
    }

    /// `None` unless a process that was to be protected has computed remotely.
    pub fn report(&self) -> Option<ProtectionReport> {
        (self.0.cpu_ns > 0).then(|| ProtectionReport {
            bytes: self.0.bytes,
            protected_share: rounded((self.0.protected_ns as f64 / self.0.cpu_ns as f64).min(1.0)),
        })
    }
}

#[derive(Clone, Copy, Serialize)]
pub struct ProtectionReport {
    /// Sent home for recovery points.
    pub bytes: u64,
    /// Of the remote CPU time.
    pub protected_share: f64,
}

impl fmt::Display for ProtectionReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (percent, megabytes) = (self.protected_share * 100.0, self.bytes as f64 / 1e6);
        write!(
            f,
            "{percent:.0}% of the remote CPU time was protected, for {megabytes:.1} MB sent home"
        )
    }
}
