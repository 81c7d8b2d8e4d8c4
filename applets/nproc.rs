//! mos nproc: the number of CPUs in the cluster.

use std::ffi::OsString;
use std::io;

use clap::Command;

use crate::applets::cluster;
use crate::applets::common::{fail, parse};
use crate::config::{MosrunConf, Paths, joining};
use crate::home::bound;
use crate::home::summary::Cpus;
use crate::wire::again::with_mosd;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Nodes, ToMosd};
use crate::wire::cpu::needs::{Limit, Needs};
use crate::wire::load::Load;
use crate::wire::refuge;

pub fn command() -> Command {
    Command::new("nproc")
        .about("print the number of CPUs in the cluster")
        .version(env!("MOS_VERSION"))
}

pub fn run(args: &[OsString]) -> i32 {
    if let Err(status) = parse(command(), args) {
        return status;
    }
    let (conf, _) = MosrunConf::read_valid(&Paths::from_env().mosrun());
    match count(None, conf.portable.then_some(true)) {
        Ok(cpus) => {
            println!("{}", cpus.total());
            0
        }
        Err(error) => fail("mos nproc", error),
    }
}

/// The CPUs for a job of this node. A node counts only as many as it has free memory for, at
/// `needs_mb` each. `portable` is the job's option, if it has one.
pub fn count(needs_mb: Option<u32>, portable: Option<bool>) -> io::Result<Cpus> {
    survey(needs_mb, portable).map(|(cpus, _)| cpus)
}

/// The result of [`count`], and the most CPUs of a server.
pub fn survey(needs_mb: Option<u32>, portable: Option<bool>) -> io::Result<(Cpus, u32)> {
    let usable = |load: Load| {
        let fitting = needs_mb.and_then(|mb| load.room_mb().checked_div(mb));
        u32::from(load.cpus.max(1)).min(fitting.unwrap_or(u32::MAX))
    };
    with_mosd(|mut client| {
        let status = cluster::status(&mut client)?;
        let FromMosd::World { own, .. } = client.ask(&ToMosd::World)? else {
            return Err(cluster::unexpected());
        };
        let incompatible = match portable.unwrap_or_else(bound::inherited) {
            true => Vec::new(),
            // An older mosd closes the connection.
            false => incompatible_nodes(&mut client, portable.is_some()).unwrap_or_default(),
        };
        let home = status.me.load.map_or(1, |(load, _)| usable(load));
        let mut cpus = Cpus {
            home,
            ..Cpus::default()
        };
        let others = status
            .nodes
            .iter()
            .filter(|it| it.name != status.me.name && it.is_in(&own));
        let mut largest = 0;
        for (node, load) in others.filter_map(|it| Some((it, it.load_if_available()?))) {
            let all = u32::from(load.cpus.max(1));
            largest = largest.max(all);
            if node.is_in(&incompatible) {
                cpus.incompatible += all;
            } else {
                cpus.remote += usable(load);
                cpus.without_memory += all - usable(load);
            }
        }
        let planned = joining::planned_cpus(&Paths::from_env());
        Ok((planned.map_or(cpus, |it| as_planned(cpus, it)), largest))
    })
}

/// The most CPUs of a server, or of an allocation that is to come. mosd is asked unless a [`survey`]
/// has found the former.
pub fn largest_server(surveyed: Option<u32>) -> Option<u32> {
    let paths = Paths::from_env();
    let ask = || {
        (refuge::servers(&paths).ok()?.iter())
            .map(|it| it.1.cpus.into())
            .max()
    };
    surveyed.or_else(ask).max(joining::allocation_cpus(&paths))
}

/// Waits until Slurm has granted the first job of `mos up --sbatch`. A pool keeps its size for good.
pub fn await_size() {
    let paths = Paths::from_env();
    if joining::is_size_unknown(&paths) {
        eprintln!(
            "mosrun: waiting for the first job, whose CPUs size the pools; --workers=N starts at once"
        );
    }
    while joining::is_size_unknown(&paths) {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
}

/// The count in a cluster that machines join. Those to come are taken to be like the present ones.
fn as_planned(present: Cpus, planned: u32) -> Cpus {
    let remote = match (planned, present.remote + present.without_memory) {
        (0, _) => present.remote,
        (_, 0) => planned,
        (_, all) => (u64::from(planned) * u64::from(present.remote) / u64::from(all)) as u32,
    };
    Cpus {
        home: u32::from(remote == 0),
        remote,
        ..present
    }
}

fn incompatible_nodes(client: &mut Client, needs_all: bool) -> io::Result<Vec<Nodes>> {
    // This makes mosd query the nodes whose features it does not know.
    let (here, _) = bound::cluster_cpus(Limit::Home)?;
    client.nodes_lacking(match needs_all {
        true => Needs::superset(&here),
        false => Needs::baseline(&here),
    })
}
