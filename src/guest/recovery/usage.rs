//! Tells the warden what the protection has cost and covered, for `mosrun --summary`.

use std::io;

use crate::guest::task::Current;
use crate::image::store::journal::Usage;
use crate::wire::warden;

#[derive(Clone, Default)]
pub struct UsageReport {
    /// The warden has no use for it.
    pub is_unwanted: bool,
    /// The first observation also holds for the time before it.
    was_protected: Option<bool>,
    /// In nanoseconds of CPU time on this node: up to when `protected` is counted, and when the last
    /// report was sent.
    counted: u64,
    reported: u64,
    protected: u64,
    reported_bytes: u64,
}

impl UsageReport {
    /// The CPU clock runs on.
    pub fn on_exec(&self) -> UsageReport {
        UsageReport {
            reported_bytes: 0,
            ..self.clone()
        }
    }

    /// Call whenever the protection may have begun or ended.
    pub fn observe(&mut self, is_protected: bool, cpu_ns: impl FnOnce() -> u64) {
        if self.was_protected == Some(!is_protected) && !self.is_unwanted {
            self.count(cpu_ns());
        }
        self.was_protected = Some(is_protected);
    }

    fn count(&mut self, cpu_ns: u64) {
        let elapsed = cpu_ns.saturating_sub(self.counted);
        self.counted += elapsed;
        self.protected += if self.was_protected == Some(true) {
            elapsed
        } else {
            0
        };
    }

    /// A signal ends most workers, so much of their traffic must not be left for the last report.
    pub fn is_due(&self, bytes: u64) -> bool {
        const MAX_UNREPORTED: u64 = 512 << 10;
        !self.is_unwanted && bytes > self.reported_bytes + MAX_UNREPORTED
    }

    /// `bytes` is all that the process has sent to its journals.
    pub fn send(&mut self, current: &mut Current, cpu_ns: u64, bytes: u64) -> io::Result<()> {
        if self.is_unwanted {
            return Ok(());
        }
        self.count(cpu_ns);
        let usage = Usage {
            bytes: bytes - std::mem::replace(&mut self.reported_bytes, bytes),
            protected_ns: std::mem::take(&mut self.protected),
            cpu_ns: self.counted - std::mem::replace(&mut self.reported, self.counted),
        };
        self.is_unwanted = current.deputy().call_warden(warden::ReportUsage(usage))? != Ok(true);
        Ok(())
    }
}
