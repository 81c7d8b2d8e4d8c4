//! Checks before `mos down` that the remote processes would fit at home.
//!
//! Each counts with its peak size, since a worker is small between two tasks. The check covers all of
//! a node's jobs together, which no warden can do.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::Ipv4Addr;

use crate::config::Paths;
use crate::sys::cgroup::Cgroups;
use crate::sys::{load, procfs, room};
use crate::wire::control::{Place, ProcInfo, Target};

use crate::applets::cluster;
use crate::applets::up::protocol::Peaks;
use crate::applets::up::verify::client;

/// Less is not worth a refusal. The wardens check each return in any case.
const NEGLIGIBLE: u64 = 8 << 20;

/// The [`Peaks`] of this node's guests in JSON.
pub fn guest_peaks(paths: &Paths) -> io::Result<String> {
    let guests = cluster::list(&mut client(paths)?, false, true)?;
    let peak = |it: &ProcInfo| Some((it.origpid?, room::peak(it.pid)));
    let peaks: Peaks = guests.iter().filter_map(peak).collect();
    Ok(serde_json::to_string(&peaks)?)
}

/// An order for one process makes its warden disregard its peak size, also in an eviction.
pub fn order_home(paths: &Paths, peaks: &Peaks) -> io::Result<()> {
    for process in cluster::list(&mut client(paths)?, true, false)? {
        if matches!(process.place, Place::Away(_)) && peaks.iter().any(|it| it.0 == process.pid) {
            cluster::order_move(&mut client(paths)?, process.pid, Target::Home, false)?;
        }
    }
    Ok(())
}

/// Describes the shortage if the processes in `peaks` fit neither here nor on the `remaining` nodes.
/// The result is empty otherwise.
pub fn shortage(paths: &Paths, peaks: &Peaks, remaining: &[Ipv4Addr]) -> io::Result<String> {
    let peaks: HashMap<i32, u64> = peaks.iter().copied().collect();
    let processes = cluster::list(&mut client(paths)?, true, false)?;
    // By cgroups: what would return, and what the workers at home have freed.
    let mut needs: BTreeMap<Cgroups, [u64; 2]> = BTreeMap::new();
    for process in processes {
        let pid = procfs::living(process.pid);
        let [returning, local] = needs.entry(Cgroups::of(pid)).or_default();
        if let (Place::Away(_), Some(peak)) = (process.place, peaks.get(&process.pid)) {
            let present = procfs::own_bytes(pid).unwrap_or(0);
            *returning += room::peak(pid).max(*peak).saturating_sub(present);
        } else if process.place == Place::Home
            && procfs::children(pid).is_ok_and(|it| it.is_empty())
        {
            *local += room::below_peak(pid);
        }
    }
    let nodes = cluster::status(&mut client(paths)?)?.nodes;
    let servers = nodes.iter().filter(|it| remaining.contains(&it.address));
    let loads = servers.filter_map(|it| it.load_if_available());
    let elsewhere: u64 = loads.map(|it| u64::from(it.room_mb()) << 20).sum();
    let swap = load::free_swap()?;
    let total = [0, 1].map(|at| needs.values().map(|it| it[at]).sum());
    let of_cgroups =
        (needs.iter()).map(|(it, needs)| (*needs, it.memory_after_writeback().with_swap(swap)));
    let mut all = of_cgroups.chain([(total, load::available_memory()? + swap)]);
    let text = all.find_map(|([returning, local], free)| {
        let free = free.saturating_sub(local).saturating_add(elsewhere);
        let place = if elsewhere > 0 {
            "at home and on the remaining hosts"
        } else {
            "at home"
        };
        (returning > free.max(NEGLIGIBLE)).then(|| {
            format!(
                "the remote processes need up to {} MB of memory, but only {} MB are free {place}",
                returning >> 20,
                free >> 20
            )
        })
    });
    Ok(text.unwrap_or_default())
}
