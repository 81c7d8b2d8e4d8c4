//! `mosctl doctor`: checks all nodes, and reports each fault with its node and a remedy.

mod configuration;
mod encryption;
mod managed;
mod modes;
mod remedy;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::config::{HostNames, Paths, Ports, read_ports};
use crate::node::{diagnose, read_report};
use crate::sys::process::realtime_ns;
use crate::wire::client::Client;
use crate::wire::control::{FromMosd, NodeInfo, Nodes, ToMosd};
use crate::wire::diagnosis::Diagnosis;
use crate::wire::frame::write_frame;
use crate::wire::node::Opening;
use crate::wire::report::Report;
use crate::wire::unreached::{Unreached, Why};
use serde::Serialize;

use crate::applets::cluster::{self, Status};
use crate::applets::common::announce;
use crate::applets::encoding::Encoding;
pub use encryption::NOT_ENCRYPTED;
use remedy::{Peer, SAME_MAP, SAME_VERSION, open_port};

/// Nodes that are asked at the same time.
const AT_ONCE: usize = 32;
/// Clocks that differ by less do no harm that anybody would notice.
const SAME_TIME: Duration = Duration::from_secs(1);
/// How long gossip may take to report a node that has just started.
const DISCOVERY: Duration = Duration::from_secs(5);
const CORRECT: &str = "correct the file; mosd reloads it within ten seconds";
const HERE: &str = "here";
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
        Fault::new(HERE, what, cure)
    }
}

/// The results of all checks.
#[derive(Default)]
struct Found {
    faults: Vec<Fault>,
    /// How many nodes there are.
    asked: usize,
    /// Notes on modes and settings that are valid but may be unintended.
    ordered: Vec<String>,
}

/// True when no fault was found.
pub fn doctor(encoding: Option<Encoding>) -> io::Result<bool> {
    let found = examine()?;
    if encoding == Some(Encoding::Json) {
        print!("{}", Encoding::Json.encode(&found.faults)?);
    } else if encoding == Some(Encoding::Ron) {
        println!(
            "{}",
            ron::to_string(&found.faults).map_err(io::Error::other)?
        );
    } else {
        show(&found);
    }
    Ok(found.faults.is_empty())
}

/// Runs all checks.
fn examine() -> io::Result<Found> {
    let mut found = Found::default();
    match cluster::connect() {
        Ok(mut client) => look(&mut client, &mut found)?,
        Err(error) => {
            found.faults = files(&Report::default());
            found.faults.push(Fault::here(
                format!("mosd is not responding: {error}"),
                match error.kind() {
                    io::ErrorKind::PermissionDenied => "make those directories accessible",
                    _ => "start it: systemctl start mosd, or mosd",
                },
            ));
        }
    }
    managed::adapt(&mut found, &Paths::from_env());
    Ok(found)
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
        found.faults.extend(files(&own));
        return Ok(());
    }
    let status = cluster::status(client)?;
    found.asked = status.nodes.len();
    let diagnosis = configuration::ask(status.me.address);
    found
        .faults
        .extend(configuration::faults(HERE, &diagnosis, &own));
    let others = of_all(&status, &own, &Clusters::ask(client)?)?;
    let refusals: Vec<&String> = others.iter().filter_map(|it| it.refusal.as_ref()).collect();
    let mut reports = vec![("this node", &own)];
    reports.extend(
        others
            .iter()
            .flat_map(|it| &it.report)
            .map(|(name, it)| (name.as_str(), it)),
    );
    found.ordered = modes::notes(&reports);
    encryption::check(&status, found);
    if let Some(first) = refusals.first()
        && refusals.len() == others.len()
    {
        let what = format!("no other node accepts processes from this node: {first}");
        found.ordered.push(what);
    }
    let mut diagnoses = Vec::new();
    for other in others {
        found.faults.extend(other.faults);
        diagnoses.extend(other.diagnosis);
    }
    configuration::compare(&diagnosis, &diagnoses, found);
    Ok(())
}

fn show(found: &Found) {
    if found.faults.is_empty() {
        let asked = found.asked;
        println!("No fault found: all {asked} nodes are reachable and configured consistently");
    } else {
        println!("NODE             PROBLEM AND REMEDY");
    }
    let printable = |text: &str| text.replace(char::is_control, "?");
    let names = HostNames::of(&Paths::from_env());
    for fault in &found.faults {
        let host = fault.node.parse().ok().and_then(|it| names.of_number(it));
        let host = host.map(|it| format!("{it}: ")).unwrap_or_default();
        println!("{:<16} {host}{}", fault.node, printable(&fault.what));
        println!("{:<16}   -> {}", "", printable(&fault.cure));
    }
    for what in &found.ordered {
        println!("Note: {}", printable(what));
    }
}

/// Checks this node's configuration without the help of mosd.
fn files(own: &Report) -> Vec<Fault> {
    configuration::faults(HERE, &diagnose(&Paths::from_env()), own)
}

/// The ports in the configuration, whose errors are reported separately.
fn ports() -> Ports {
    read_ports(&Paths::from_env().ports()).unwrap_or_default()
}

fn of_this_node(own: &Report, faults: &mut Vec<Fault>) {
    if own.off {
        faults.push(Fault::here(
            "this node is turned off",
            "run mossetpe to turn it on",
        ));
    }
    if let Some(complaint) = &own.complaint {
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

/// The results for another node.
#[derive(Default)]
struct OfNode {
    faults: Vec<Fault>,
    /// Why it accepts no processes from this node, although it is reachable.
    refusal: Option<String>,
    /// Its name in notes, and its status.
    report: Option<(String, Report)>,
    /// Its name and its own check, if it belongs to this cluster.
    diagnosis: Option<(String, Diagnosis)>,
}

/// Asks all other nodes, some at the same time.
fn of_all(status: &Status, own: &Report, clusters: &Clusters) -> io::Result<Vec<OfNode>> {
    let others = status
        .nodes
        .iter()
        .filter(|node| node.address != status.me.address);
    let others: Vec<&NodeInfo> = others.collect();
    let (next, found) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    crate::sys::spawn::on_threads(AT_ONCE.min(others.len()), || {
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
            let mut diagnosis = None;
            if partner.is_none() && !report.off {
                faults.extend(of_maps(&name, own, &report));
                let checked = configuration::ask(node.address);
                faults.extend(configuration::faults(&name, &checked, &report));
                diagnosis = Some((name.clone(), checked));
            }
            if !node.alive && !report.off && !becomes_alive(node) {
                let what = "reachable over TCP, but its UDP datagrams do not arrive";
                faults.insert(0, Fault::new(&name, what, open_port("UDP", ports().udp)));
            }
            let refuses = report.refuses.as_ref().filter(|_| report.cut_off.is_none());
            let refusal = refuses.map(|why| format!("{name}: {why}"));
            OfNode {
                faults,
                refusal,
                report: Some((format!("node {name}"), report)),
                diagnosis,
            }
        }
        Err(error) => {
            let peer = Peer {
                ports: ports(),
                is_alive: node.alive && is_alive_now(node),
                partner,
                has_job: own.map == 0,
            };
            let cure = remedy::unreachable(Unreached::why(&error), &peer);
            OfNode {
                faults: vec![Fault::new(&name, error.to_string(), cure)],
                ..OfNode::default()
            }
        }
    }
}

fn becomes_alive(node: &NodeInfo) -> bool {
    let deadline = Instant::now() + DISCOVERY;
    while !is_alive_now(node) {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    true
}

/// Asks mosd again, because the node may have started or stopped just before the checks began.
fn is_alive_now(node: &NodeInfo) -> bool {
    let status = cluster::connect().and_then(|mut client| cluster::status(&mut client));
    let is_alive = |it: &NodeInfo| it.address == node.address && it.alive;
    status.map_or(node.alive, |status| status.nodes.iter().any(is_alive))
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
        let open = open_port("TCP", ports().tcp);
        let cure = match why.why {
            Why::Silent => open,
            Why::NoDaemon => format!("unless this node's mosd has just started, {open}"),
            _ => "run mosctl doctor on that node".into(),
        };
        add(format!("it cannot connect to this node: {why}"), &cure);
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
