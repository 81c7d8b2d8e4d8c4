//! Has nodes check their own configuration, and compares the results.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::wire::diagnosis::Diagnosis;
use crate::wire::frame::{self, read_frame, write_frame};
use crate::wire::node::Opening;
use crate::wire::report::Report;

use super::{Fault, Found, HERE};
use crate::applets::cluster;

/// Longer than a node waits for the name service to find a user.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A failure to get the node's answer is itself a fault.
pub fn ask(node: Ipv4Addr) -> Diagnosis {
    request(node).unwrap_or_else(|error| {
        let (what, remedy) = match error.kind() {
            io::ErrorKind::WouldBlock => (
                "the check of its configuration timed out".into(),
                "check that its name service and its filesystems respond",
            ),
            _ => (
                format!("cannot check its configuration: {error}"),
                "upgrade its mosd if that is older; otherwise see its log",
            ),
        };
        Diagnosis {
            faults: vec![(what, remedy.into())],
            ..Diagnosis::default()
        }
    })
}

fn request(node: Ipv4Addr) -> io::Result<Diagnosis> {
    let mut stream = cluster::connect()?.connect_node(node)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write_frame(&mut stream, &Opening::Diagnose)?;
    read_frame(&mut stream, frame::LIMIT)
}

/// The faults of a node, except the one that its `report` has already named.
pub fn faults(node: &str, diagnosis: &Diagnosis, report: &Report) -> Vec<Fault> {
    let all = diagnosis.faults.iter();
    all.filter(|(what, _)| Some(what) != report.complaint.as_ref())
        .map(|(what, remedy)| Fault::new(node, what, remedy))
        .collect()
}

/// Adds the notes of this cluster's nodes, and the differences between them.
pub fn compare(own: &Diagnosis, others: &[(String, Diagnosis)], found: &mut Found) {
    found.ordered.extend(own.notes.iter().cloned());
    for (node, other) in others {
        let notes = other.notes.iter().filter(|it| !own.notes.contains(it));
        found
            .ordered
            .extend(notes.map(|note| format!("node {node}: {note}")));
        if own.queue.zip(other.queue).is_some_and(|(a, b)| a != b) {
            found.faults.push(Fault::new(
                node,
                "its queue policies differ from this node's",
                "use the same /etc/mosix/queue.conf, and the same uids for its users, on all nodes",
            ));
        }
    }
    let others = others.iter().map(|(node, it)| (node.as_str(), it));
    let mut all = std::iter::once((HERE, own)).chain(others);
    let refusing = all
        .clone()
        .filter(|(_, it)| it.accepts_batch == Some(false));
    let refusing: Vec<&str> = refusing.map(|(node, _)| node).collect();
    if !refusing.is_empty() && all.any(|(_, it)| it.accepts_batch == Some(true)) {
        found.ordered.push(format!(
            "some nodes do not accept batch jobs (set \"accept yes\" in batch.conf): {}",
            refusing.join(", ")
        ));
    }
}
