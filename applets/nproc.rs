//! mos nproc: the number of CPUs in the cluster.

use std::ffi::OsString;
use std::io;
use std::time::{Duration, Instant};

use clap::Command;

use crate::applets::cluster;
use crate::applets::common::{fail, parse};
use crate::config::{MosrunConf, Paths};
use crate::home::bound;
use crate::home::summary::Cpus;
use crate::wire::again::with_mosd;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, Nodes, ToMosd};
use crate::wire::events::Event;
use crate::wire::extension::Features;
use crate::wire::load::Load;

/// A node that has not reported its CPU features by then is counted.
const FEATURES_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub fn command() -> Command {
    Command::new("nproc")
        .about("print the number of CPUs in the cluster")
        .version(env!("CARGO_PKG_VERSION"))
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
            false => incompatible_nodes(&mut client).unwrap_or_default(),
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
        for (node, load) in others.filter_map(|it| Some((it, it.load_if_available()?))) {
            let all = u32::from(load.cpus.max(1));
            if node.is_in(&incompatible) {
                cpus.incompatible += all;
            } else {
                cpus.remote += usable(load);
                cpus.without_memory += all - usable(load);
            }
        }
        Ok(cpus)
    })
}

fn incompatible_nodes(client: &mut Client) -> io::Result<Vec<Nodes>> {
    // This makes mosd query the nodes whose features it does not know.
    let deadline = Instant::now() + FEATURES_TIMEOUT;
    while matches!(
        client.ask(&ToMosd::Common)?,
        FromMosd::Common { unknown: 1.., .. }
    ) && Instant::now() < deadline
    {
        std::thread::sleep(POLL_INTERVAL);
    }
    client.send_frame(
        Features::EXTENSIONS
            .frame(&Event::IncompatibleNodes)
            .unwrap_or_default(),
    )?;
    match client.answer()? {
        FromMosd::World { own, .. } => Ok(own),
        _ => Err(cluster::unexpected()),
    }
}
