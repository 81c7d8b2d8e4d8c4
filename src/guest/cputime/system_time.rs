//! Divides a guest's remote CPU time into user and system time.
//!
//! A process image carries only totals. The warden keeps the system part between nodes
//! (`wire::system_time`).

use std::collections::HashMap;
use std::io;

use crate::guest::task::Thread;
use crate::migrate::deputy::Deputy;
use crate::sys::cpu_time::CpuTime;
use crate::sys::ids::Pid;
use crate::wire::system_time::Account;
use crate::wire::warden;

/// The current CPU time of a process or thread, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub account: Account,
    /// Its pid or tid on this node.
    pub id: Pid,
    /// The total on previous remote nodes.
    pub earlier: u64,
    /// The total on this node.
    pub here: u64,
}

impl Reading {
    pub fn of_thread(thread: &Thread) -> Reading {
        let earlier = thread.earlier_cpu_ns();
        Reading {
            account: Account::Thread(thread.home_tid().0),
            id: thread.tid(),
            earlier,
            here: thread.remote_cpu_ns() - earlier,
        }
    }
}

/// The system time on previous remote nodes.
#[derive(Clone, Copy, Debug, Default)]
enum Earlier {
    #[default]
    NotFetched,
    Known(u64),
    /// The warden is of an older release. All time counts as user time, as it will at home.
    Unsupported,
}

#[derive(Debug, Default)]
struct Meter {
    earlier: Earlier,
    here: CpuTime,
    /// The part of `here.system` that the warden knows.
    reported: u64,
}

impl Meter {
    fn remote(&self, reading: Reading) -> Option<CpuTime> {
        let total = reading.earlier.saturating_add(self.here.total());
        match self.earlier {
            Earlier::NotFetched => None,
            Earlier::Known(system) => Some(CpuTime::new(reading.earlier, system) + self.here),
            Earlier::Unsupported => Some(CpuTime::new(total, 0)),
        }
    }

    fn fetch(&mut self, reading: Reading, deputy: &mut Deputy) -> io::Result<CpuTime> {
        if matches!(self.earlier, Earlier::NotFetched) {
            let system = query(deputy, reading.account)?;
            self.earlier = system.map_or(Earlier::Unsupported, Earlier::Known);
        }
        Ok(self.remote(reading).unwrap_or_default())
    }

    fn report(&mut self, reading: Reading, deputy: &mut Deputy) -> io::Result<()> {
        if reading.earlier > 0 || !matches!(self.earlier, Earlier::NotFetched) {
            let time = self.fetch(reading, deputy)?;
            return report(deputy, reading.account, time.system);
        }
        // There is nothing to fetch, which saves most exits a round trip.
        let request = warden::SystemTime(reading.account, self.here.system);
        self.earlier = match deputy.call_warden(request)? {
            Ok(_) => Earlier::Known(0),
            Err(_) => Earlier::Unsupported,
        };
        Ok(())
    }
}

/// The division for one guest and its threads.
#[derive(Debug, Default)]
pub struct SystemTime {
    meters: HashMap<Account, Meter>,
}

impl SystemTime {
    fn update(&mut self, reading: Reading) -> &mut Meter {
        let sample = match reading.account {
            Account::Thread(_) => CpuTime::sample_thread(reading.id.0),
            _ => CpuTime::sample_process(reading.id.0),
        };
        let meter = self.meters.entry(reading.account).or_default();
        // After an exit, the last known ratio applies.
        let sample = sample.unwrap_or(meter.here);
        meter.here.advance(reading.here, sample);
        meter
    }

    /// Returns the system time on this node that the warden does not know.
    pub fn unreported(&mut self, reading: Reading) -> u64 {
        let meter = self.update(reading);
        meter.here.system - meter.reported
    }

    /// Returns the time on all remote nodes, or `None` before the first [`SystemTime::fetch`].
    pub fn cached(&mut self, reading: Reading) -> Option<CpuTime> {
        self.update(reading).remote(reading)
    }

    /// Returns the time on all remote nodes. `deputy` must be idle.
    pub fn fetch(&mut self, reading: Reading, deputy: &mut Deputy) -> io::Result<CpuTime> {
        self.update(reading).fetch(reading, deputy)
    }

    /// Reports the system time to the warden if it has grown. `deputy` must be idle.
    pub fn flush(&mut self, reading: Reading, deputy: &mut Deputy) -> io::Result<()> {
        let meter = self.update(reading);
        if meter.here.system > meter.reported {
            meter.report(reading, deputy)?;
            meter.reported = meter.here.system;
        }
        Ok(())
    }

    /// Forgets threads that have exited. `is_alive` takes a tid of the home node.
    pub fn retain_threads(&mut self, is_alive: impl Fn(Pid) -> bool) {
        self.meters
            .retain(|account, _| !matches!(account, Account::Thread(tid) if !is_alive(Pid(*tid))));
    }
}

/// Reads an account, in nanoseconds. Returns `None` if the warden does not record system time.
pub fn query(deputy: &mut Deputy, account: Account) -> io::Result<Option<u64>> {
    Ok(deputy.call_warden(warden::SystemTime(account, 0))?.ok())
}

/// Reports `ns` nanoseconds for an account.
pub fn report(deputy: &mut Deputy, account: Account, ns: u64) -> io::Result<()> {
    if ns > 0 {
        deputy.tell_warden(warden::SystemTime(account, ns))?;
    }
    Ok(())
}
