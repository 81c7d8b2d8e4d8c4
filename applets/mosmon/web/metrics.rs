//! `/metrics`, in Prometheus's text format. The series of a source that has failed are omitted, so
//! that Prometheus marks them stale instead of storing old values.

use std::fmt::{Display, Write};

use crate::wire::monitor::{Activity, PAUSE_BUCKETS_MS};

use super::model::Model;
use super::node::{Encryption, Node, Resources, State};

/// A name, a help text and a value.
type Gauge = (&'static str, &'static str, fn(&Resources) -> f64);

#[rustfmt::skip]
const NODE_GAUGES: [Gauge; 12] = [
    ("node_load", "Load; 1 is one busy process per standard CPU.", |it| it.load),
    ("node_runnable_processes", "Processes that use or wait for a CPU.", |it| it.running),
    ("node_cpus", "Number of CPUs.", |it| it.cpus.into()),
    ("node_speed_ratio", "Speed relative to a standard CPU.", |it| f64::from(it.speed) / 1e4),
    ("node_memory_used_bytes", "Memory in use.", |it| it.memory_used as f64),
    ("node_memory_size_bytes", "Total memory.", |it| it.memory_total as f64),
    ("node_swap_used_bytes", "Swap space in use.", |it| it.swap_used as f64),
    ("node_swap_size_bytes", "Total swap space.", |it| it.swap_total as f64),
    ("node_guests", "Processes from other nodes.", |it| it.guests.into()),
    ("node_frozen_processes", "Frozen processes.", |it| it.frozen.into()),
    ("node_encrypts", "Whether it offers encryption.", |it| (it.encryption == Encryption::On).into()),
    ("node_report_age_seconds", "Age of the node's load report.", |it| it.age_ms as f64 / 1e3),
];

/// Errors are ignored, because writing to a string cannot fail.
#[derive(Default)]
struct Writer {
    text: String,
    family: &'static str,
}

impl Writer {
    fn begin(&mut self, name: &'static str, kind: &str, help: &str) {
        self.family = name;
        let _ = writeln!(
            self.text,
            "# HELP mos_{name} {help}\n# TYPE mos_{name} {kind}"
        );
    }

    fn sample(&mut self, labels: &[&str], value: &dyn Display) {
        self.suffixed("", labels, value);
    }

    fn suffixed(&mut self, suffix: &str, labels: &[&str], value: &dyn Display) {
        self.text.extend(["mos_", self.family, suffix]);
        if !labels.is_empty() {
            self.text.extend(["{", &labels.join(","), "}"]);
        }
        let _ = writeln!(self.text, " {value}");
    }
}

fn label(name: &str, value: &dyn Display) -> String {
    let value = value
        .to_string()
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n");
    format!("{name}=\"{value}\"")
}

pub fn render(model: &Model) -> Vec<u8> {
    let mut out = Writer::default();
    out.begin("build_info", "gauge", "The version of the monitor.");
    out.sample(&[&label("version", &env!("CARGO_PKG_VERSION"))], &1);
    out.begin("up", "gauge", "Whether the local mosd responds.");
    out.sample(&[], &u8::from(model.cluster.current().is_some()));
    if let Some(cluster) = model.cluster.current() {
        nodes(&mut out, &cluster.nodes);
        let homes: Vec<_> = model
            .activities()
            .filter_map(|(node, source)| Some((label("node", &node.address), source.current()?)))
            .collect();
        processes(&mut out, &homes);
        pauses(&mut out, &homes);
        summaries(&mut out, model);
    }
    queue(&mut out, model);
    if let Some(findings) = model.findings.current() {
        out.begin(
            "doctor_findings",
            "gauge",
            "Problems that mosctl doctor reports.",
        );
        out.sample(&[], &findings.problems.len());
    }
    out.text.into_bytes()
}

fn nodes(out: &mut Writer, nodes: &[Node]) {
    let nodes: Vec<_> = nodes
        .iter()
        .map(|it| (label("node", &it.address), it))
        .collect();
    out.begin(
        "node_info",
        "gauge",
        "The node's number, host name and partner cluster.",
    );
    for (id, node) in &nodes {
        let number = label(
            "number",
            &node.number.map_or(String::new(), |it| it.to_string()),
        );
        let host = label("host", &node.host.as_deref().unwrap_or_default());
        let partner = label("partner", &node.partner.as_deref().unwrap_or_default());
        out.sample(&[id, &number, &host, &partner], &1);
    }
    out.begin(
        "node_up",
        "gauge",
        "Whether the node responds and accepts connections.",
    );
    for (id, node) in &nodes {
        out.sample(&[id], &u8::from(node.is_reachable()));
    }
    out.begin("node_blocked", "gauge", "Whether the node refuses guests.");
    for (id, node) in nodes.iter().filter(|(_, node)| node.is_reachable()) {
        out.sample(&[id], &u8::from(node.state == State::Blocked));
    }
    for (name, help, value) in NODE_GAUGES {
        out.begin(name, "gauge", help);
        for (id, node) in &nodes {
            if let Some(resources) = &node.resources {
                out.sample(&[id], &value(resources));
            }
        }
    }
}

fn processes(out: &mut Writer, homes: &[(String, &Activity)]) {
    out.begin(
        "processes",
        "gauge",
        "Processes under mosrun, by home node.",
    );
    for (id, Activity { count, remote, .. }) in homes {
        out.sample(&[id, r#"location="home""#], &count.saturating_sub(*remote));
        out.sample(&[id, r#"location="remote""#], remote);
    }
    out.begin(
        "migrations_total",
        "counter",
        "Migration attempts, by home node.",
    );
    for (id, Activity { totals, .. }) in homes {
        out.sample(&[id, r#"outcome="completed""#], &totals.completed);
        out.sample(&[id, r#"outcome="failed""#], &totals.failed);
        out.sample(&[id, r#"outcome="exited""#], &totals.exited);
    }
    out.begin(
        "migrated_bytes_total",
        "counter",
        "Memory sent by completed migrations.",
    );
    for (id, Activity { totals, .. }) in homes {
        out.sample(&[id], &totals.bytes);
    }
}

fn summaries(out: &mut Writer, model: &Model) {
    let current = model.activities().filter(|(_, it)| it.current().is_some());
    let nodes: Vec<_> = current
        .filter_map(|(it, _)| Some((label("node", &it.address), model.homes.summary(it.address)?)))
        .collect();
    out.begin(
        "lost_jobs_total",
        "counter",
        "Jobs ended by a failure, by home node.",
    );
    for (id, summary) in &nodes {
        out.sample(&[id, r#"kind="process""#], &summary.losses.processes);
        out.sample(&[id, r#"kind="batch""#], &summary.losses.batch_jobs);
    }
    out.begin(
        "node_batch_jobs",
        "gauge",
        "Batch jobs that run on the node.",
    );
    for (id, summary) in &nodes {
        out.sample(&[id], &summary.batch.running);
    }
}

fn pauses(out: &mut Writer, homes: &[(String, &Activity)]) {
    let mut bounds = PAUSE_BUCKETS_MS
        .map(|ms| label("le", &(ms as f64 / 1e3)))
        .to_vec();
    bounds.push(label("le", &"+Inf"));
    out.begin(
        "migration_pause_seconds",
        "histogram",
        "Time stopped for a migration.",
    );
    // Most nodes of a large cluster are never a home, and would add 15 constant series each.
    for (id, Activity { totals, .. }) in homes.iter().filter(|(_, it)| it.totals.attempts() > 0) {
        let mut count = 0u64;
        for (bound, pauses) in bounds.iter().zip(totals.pauses) {
            count = count.saturating_add(pauses);
            out.suffixed("_bucket", &[id, bound], &count);
        }
        out.suffixed("_sum", &[id], &(totals.paused_ns as f64 / 1e9));
        out.suffixed("_count", &[id], &count);
    }
}

fn queue(out: &mut Writer, model: &Model) {
    out.begin("queue_up", "gauge", "Whether the queue's manager responds.");
    out.sample(&[], &u8::from(model.queue.current().is_some()));
    let Some((listing, (running, waiting))) = model.queue.current().zip(model.job_counts()) else {
        return;
    };
    out.begin("queue_jobs", "gauge", "Jobs in the queue.");
    out.sample(&[r#"state="running""#], &running);
    out.sample(&[r#"state="waiting""#], &waiting);
    out.begin(
        "queue_reserved_cpus",
        "gauge",
        "CPUs reserved for a user's jobs.",
    );
    for share in &listing.shares {
        let user = label("user", &model.user(share.uid));
        out.sample(&[&label("uid", &share.uid), &user], &share.cpus);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        assert_eq!(label("user", &"a\\b\"c\nd"), r#"user="a\\b\"c\nd""#);
    }
}
