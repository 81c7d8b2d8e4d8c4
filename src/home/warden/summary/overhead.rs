//! The CPU time that mos's own processes use at home while a job runs.

use std::time::Duration;

use super::home_time::Reading;
use crate::home::warden::link::nodes;
use crate::home::warden::tree::children_of;
use crate::sys::ids::Pid;
use crate::sys::{process, procfs, tracked};

/// In seconds.
#[derive(Clone, Copy, Default, serde::Serialize)]
pub struct Overhead {
    /// Of the warden and of what it has started: movers and `mos-software`.
    pub job_seconds: f64,
    /// Of mosd and `mos-link`, which also serve other jobs.
    pub daemon_seconds: f64,
}

pub struct OverheadMeter {
    /// `None` if it is in another pid namespace.
    mosd: Option<Pid>,
    /// The CPU time of each daemon when the job started.
    before: Vec<(Pid, u64)>,
}

impl OverheadMeter {
    pub fn new() -> OverheadMeter {
        let mosd = nodes::mosd_pid().ok().filter(|it| it.0 > 0);
        OverheadMeter {
            mosd,
            before: daemons(mosd),
        }
    }

    pub fn read(&self) -> Overhead {
        let warden = Pid(process::pid());
        let own = [warden].into_iter().chain(children_of(warden));
        let own = own.filter_map(Reading::of).map(|it| it.total_ns());
        let increase = |(pid, ns): (Pid, u64)| {
            let before = self.before.iter().find(|it| it.0 == pid);
            ns.saturating_sub(before.map_or(0, |it| it.1))
        };
        let seconds = |ns| Duration::from_nanos(ns).as_millis() as f64 / 1e3;
        Overhead {
            job_seconds: seconds(own.sum()),
            daemon_seconds: seconds(daemons(self.mosd).into_iter().map(increase).sum()),
        }
    }
}

fn daemons(mosd: Option<Pid>) -> Vec<(Pid, u64)> {
    let children = mosd.into_iter().flat_map(children_of);
    let links = children.filter(|it| procfs::comm(it.0).is_ok_and(|name| name == "mos-link"));
    let all = links.chain(mosd);
    Vec::from_iter(all.filter_map(|pid| Some((pid, tracked::cpu_ns(pid)?))))
}
