//! `mosctl doctor`: looks at the cluster from here, and names each fault, where it is, and what helps.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mos::config::{Config, FreezeConf, Paths};
use mos::node::read_report;
use mos::sys::process::realtime_ns;
use mos::wire::client::Client;
use mos::wire::control::{FromMosd, NodeInfo, Nodes, ToMosd};
use mos::wire::frame::write_frame;
use mos::wire::node::Opening;
use mos::wire::report::Report;
use mos::wire::unreached::{Unreached, Why};
use serde::Serialize;

use crate::cluster::{self, Status};
use crate::common::announce;

/// Nodes that are asked at the same time.
const AT_ONCE: usize = 32;
/// Clocks that differ by less do no harm that anybody would notice.
const SAME_TIME: Duration = Duration::from_secs(1);
const CORRECT: &str = "correct the file; mosd reloads it within ten seconds";
const SAME_VERSION: &str = "install the same version of mos on all nodes";
const PORTS: &str = "open TCP and UDP port 253 (or the ports in /etc/mosix/ports) between all nodes, in both directions";
const SAME_MAP: &str = "use the same /etc/mosix/mosix.map on all nodes";
const SAME_NUMBERS: &str = "use the same /etc/mosix/userview.map on all nodes";

/// One fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Fault {
    /// The node's number or address; "here" for this one.
    node: String,
    what: String,
    cure: String,
}

impl Fault {
    fn new(node: impl ToString, what: impl Into<String>, cure: impl Into<String>) -> Fault {
        let (node, what, cure) = (node.to_string(), what.into(), cure.into());
        Fault { node, what, cure }
    }

    fn here(what: impl Into<String>, cure: impl Into<String>) -> Fault {
        Fault::new("here", what, cure)
    }
}

/// What a cluster without a fault may be asked about all the same: why nothing spreads.
#[derive(Default)]
struct Found {
    faults: Vec<Fault>,
    /// How many nodes there are.
    asked: usize,
    /// What keeps processes here by somebody's order.
    ordered: Vec<String>,
}

/// True when no fault was found.
pub fn doctor(ron: bool) -> io::Result<bool> {
    let mut found = Found {
        faults: files(),
        ..Found::default()
    };
    found.faults.extend(closed());
    match cluster::connect() {
        Err(error) => found.faults.push(Fault::here(
            format!("mosd is not responding: {error}"),
            "start it: systemctl start mosd, or mosd",
        )),
        Ok(mut client) => look(&mut client, &mut found)?,
    }
    if ron {
        println!(
            "{}",
            ron::to_string(&found.faults).map_err(io::Error::other)?
        );
    } else {
        show(&found);
    }
    Ok(found.faults.is_empty())
}

fn look(client: &mut Client, found: &mut Found) -> io::Result<()> {
    let own = cluster::report(client)?;
    of_this_node(&own, &mut found.faults);
    if cluster::mosd_is_replaced() {
        found.faults.push(Fault::here(
            "mosd is still running the old binary after an upgrade",
            "restart it: systemctl restart mosd (running processes are not affected)",
        ));
    }
    if own.off {
        return Ok(());
    }
    let status = cluster::status(client)?;
    found.asked = status.nodes.len();
    let others = of_all(&status, &own, &Clusters::ask(client)?)?;
    let refusals: Vec<&String> = others.iter().filter_map(|(_, why)| why.as_ref()).collect();
    found.ordered = stays(&own);
    if let Some(first) = refusals.first()
        && refusals.len() == others.len()
    {
        let what = format!("no other node accepts processes from this node: {first}");
        found.ordered.push(what);
    }
    found
        .faults
        .extend(others.into_iter().flat_map(|(faults, _)| faults));
    Ok(())
}

fn show(found: &Found) {
    if found.faults.is_empty() {
        let asked = found.asked;
        println!("No fault found: all {asked} nodes are reachable and configured consistently");
    } else {
        println!("NODE             PROBLEM AND REMEDY");
    }
    for fault in &found.faults {
        println!("{:<16} {}", fault.node, fault.what);
        println!("{:<16}   -> {}", "", fault.cure);
    }
    for what in &found.ordered {
        println!("Note: {what}");
    }
}

/// What this node's modes keep here.
fn stays(own: &Report) -> Vec<String> {
    let modes = [
        (
            own.stay,
            "automatic migration from this node is disabled (enable it with mosctl nostay)",
        ),
        (
            own.lstay,
            "automatic migration of this node's own processes is disabled (enable it with mosctl nolstay)",
        ),
    ];
    let on = modes.iter().filter(|(on, _)| *on);
    on.map(|(_, what)| (*what).to_owned()).collect()
}

/// This node's files, as its next mosd would read them.
fn files() -> Vec<Fault> {
    let paths = Paths::from_env();
    match Config::read(&paths) {
        Ok(config) => freezing(&paths, &config.freeze),
        // The password is not for everybody.
        Err(error) if error.file == paths.secret() && !can_read(&paths) => Vec::new(),
        Err(error) => vec![Fault::here(error.to_string(), CORRECT)],
    }
}

/// Directories for frozen processes that are not there, where the administrator has set up freezing.
fn freezing(paths: &Paths, conf: &FreezeConf) -> Vec<Fault> {
    let file = paths.freeze();
    let is_missing = |dir: &PathBuf| {
        let found = std::fs::metadata(dir);
        found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let fault = |(dir, _): (PathBuf, f64)| {
        let dir = dir.display();
        let what = format!("freeze directory {dir} does not exist");
        let cure = format!(
            "mkdir {dir}, or set another directory in {}",
            file.display()
        );
        Fault::here(what, cure)
    };
    let places = if file.exists() {
        conf.places()
    } else {
        Vec::new()
    };
    let missing = places.into_iter().filter(|(dir, _)| is_missing(dir));
    missing.map(fault).collect()
}

/// Directories of root's node that users cannot enter, as a strict umask makes them: programs of theirs do not even find mosd.
fn closed() -> Option<Fault> {
    let paths = Paths::from_env();
    let is_closed = |dir: &PathBuf| {
        let found = std::fs::metadata(dir);
        found.is_ok_and(|dir| dir.uid() == 0 && dir.mode() & 0o001 == 0)
    };
    let dir = [paths.etc(), paths.var()].into_iter().find(is_closed)?;
    let what = format!("{} is not accessible to non-root users", dir.display());
    Some(Fault::here(what, format!("chmod 755 {}", dir.display())))
}

fn can_read(paths: &Paths) -> bool {
    let error = std::fs::File::open(paths.secret()).err();
    error.is_none_or(|error| error.kind() != io::ErrorKind::PermissionDenied)
}

fn of_this_node(own: &Report, faults: &mut Vec<Fault>) {
    if own.off {
        faults.push(Fault::here(
            "this node is turned off",
            "run mossetpe to turn it on",
        ));
    }
    if let Some(complaint) = &own.complaint {
        faults.retain(|fault| fault.what != *complaint);
        let what = format!("invalid configuration, still using the previous one: {complaint}");
        faults.push(Fault::here(what, CORRECT));
    }
}

/// Whose nodes there are.
struct Clusters {
    own: Vec<Nodes>,
    partners: Vec<(String, Vec<Nodes>)>,
}

impl Clusters {
    fn ask(client: &mut Client) -> io::Result<Clusters> {
        match client.ask(&ToMosd::World)? {
            FromMosd::World { own, partners } => Ok(Clusters { own, partners }),
            _ => Err(cluster::unexpected()),
        }
    }

    /// The partner whose node it is; `None` for one of this cluster.
    fn partner(&self, node: Ipv4Addr) -> Option<&str> {
        let has = |nodes: &[Nodes]| {
            nodes.iter().any(|(first, count)| {
                let at = u32::from(node).checked_sub((*first).into());
                at.is_some_and(|at| at < *count)
            })
        };
        let partner = self.partners.iter().find(|(_, nodes)| has(nodes));
        partner
            .filter(|_| !has(&self.own))
            .map(|(name, _)| name.as_str())
    }
}

/// A node's faults, and why it takes no processes from here though it could.
type OfNode = (Vec<Fault>, Option<String>);

/// Asks all other nodes, some at the same time.
fn of_all(status: &Status, own: &Report, clusters: &Clusters) -> io::Result<Vec<OfNode>> {
    let others = status
        .nodes
        .iter()
        .filter(|node| node.address != status.me.address);
    let others: Vec<&NodeInfo> = others.collect();
    let (next, found) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE.min(others.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(node) = others.get(at) else { return };
                    announce(&format!("checking node {} of {}", at + 1, others.len()));
                    let of_node = of_node(node, own, clusters);
                    if let Ok(mut found) = found.lock() {
                        found.push((at, of_node));
                    }
                }
            });
        }
    });
    announce("");
    let mut found = found
        .into_inner()
        .map_err(|_| io::Error::other("internal error: a node check did not complete"))?;
    found.sort_unstable_by_key(|(at, _)| *at);
    Ok(found.into_iter().map(|(_, of_node)| of_node).collect())
}

fn of_node(node: &NodeInfo, own: &Report, clusters: &Clusters) -> OfNode {
    let name = node
        .number
        .map_or_else(|| node.address.to_string(), |number| number.to_string());
    let partner = clusters.partner(node.address);
    match ask(node) {
        Ok((report, ahead)) => {
            let mut faults = disagreements(&name, own, &report, ahead);
            if partner.is_none() && !report.off {
                faults.extend(of_maps(&name, own, &report));
            }
            if !node.alive {
                let what = "reachable over TCP, but its UDP datagrams do not arrive";
                faults.insert(0, Fault::new(&name, what, PORTS));
            }
            let refuses = report.refuses.filter(|_| report.cut_off.is_none());
            (faults, refuses.map(|why| format!("{name}: {why}")))
        }
        Err(error) => {
            let why = Unreached::why(&error);
            let cure = match (why, node.alive) {
                (Why::Version, _) => SAME_VERSION.into(),
                (Why::Secret, _) => "use the same /etc/mosix/secret on all nodes".into(),
                (Why::Closed, _) => match partner {
                    None => SAME_MAP.into(),
                    Some(_) => "add this cluster to /etc/mosix/partners on that node".into(),
                },
                (Why::Silent | Why::NoDaemon | Why::Other, true) => PORTS.into(),
                (Why::Silent | Why::NoDaemon | Why::Other, false) => {
                    let file = match partner {
                        None => "/etc/mosix/mosix.map".to_owned(),
                        Some(_) if own.map == 0 => "the list of all nodes (world.conf)".to_owned(),
                        Some(partner) => format!("/etc/mosix/partners/{partner}"),
                    };
                    format!("start the machine and its mosd, or remove it from {file}")
                }
            };
            (vec![Fault::new(&name, error.to_string(), cure)], None)
        }
    }
}

/// Two nodes of a cluster have the same files. Jobs of batch systems make clusters that overlap: these are as they should be.
fn of_maps(name: &str, own: &Report, other: &Report) -> Option<Fault> {
    if own.map == 0 || other.map == 0 {
        None
    } else if own.map != other.map {
        let what = "its node map differs from this node's";
        Some(Fault::new(name, what, SAME_MAP))
    } else if own.numbers != other.numbers {
        let what = "its node numbering differs from this node's";
        Some(Fault::new(name, what, SAME_NUMBERS))
    } else {
        None
    }
}

/// What a node says of itself, and by how many nanoseconds its clock is ahead of ours, if that is certain.
fn ask(node: &NodeInfo) -> io::Result<(Report, i64)> {
    let client = cluster::connect()?;
    let mut stream = client.connect_node(node.address)?;
    stream.set_read_timeout(Some(cluster::REPORT_WAIT))?;
    let before = realtime_ns();
    write_frame(&mut stream, &Opening::Ask)?;
    let report = read_report(&mut stream)?;
    let after = realtime_ns();
    let ahead = match report.clock_ns {
        theirs if theirs > after => theirs - after,
        theirs if theirs < before => theirs - before,
        _ => 0,
    };
    Ok((report, ahead))
}

fn disagreements(name: &str, own: &Report, other: &Report, ahead: i64) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut add = |what: String, cure: &str| faults.push(Fault::new(name, what, cure));
    if other.off {
        add("it is turned off".into(), "run mossetpe on that node");
    }
    if let Some(complaint) = &other.complaint {
        add(
            format!("invalid configuration, still using the previous one: {complaint}"),
            "correct the file on that node",
        );
    }
    if let Some(why) = &other.cut_off {
        add(format!("it cannot connect to this node: {why}"), PORTS);
    }
    if other.version != own.version {
        let what = format!(
            "it runs mos {}, but this node runs {}",
            other.version, own.version
        );
        add(what, SAME_VERSION);
    }
    if ahead.unsigned_abs() > SAME_TIME.as_nanos() as u64 {
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        let seconds = ahead.unsigned_abs() as f64 / 1e9;
        add(
            format!("its clock is {seconds:.0} s {side} this node's"),
            "synchronize the clocks of all nodes with chrony, systemd-timesyncd or ntpd",
        );
    }
    faults
}
