//! The report as one page. It has no scripts, which Jupyter and mail programs would block.

use super::chart::{self, Chart};
use super::{Document, Host, State, lengths};
use crate::sys::terminal::printable;
use crate::wire::units::{bytes, duration, estimate, tasks};

const STYLE: &str = include_str!("style.css");
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";
const STATES: [(&str, &str); 4] = [
    ("computing", "computing"),
    ("cpu", "waiting for a CPU"),
    ("home", "waiting for home"),
    ("idle", "sleeping or idle"),
];
const MARKS: [(&str, &str); 2] = [("mark arrival", "migration to it"), ("mark loss", "loss")];

/// Every string that the job or another node can influence passes through this.
fn escape(text: &str) -> String {
    let entities = [
        ("&", "&amp;"),
        ("<", "&lt;"),
        (">", "&gt;"),
        ("\"", "&quot;"),
    ];
    (entities.iter()).fold(printable(text), |text, (from, to)| text.replace(from, to))
}

fn quote(word: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "_-+=.,:/@%".contains(it);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

pub fn render(document: &Document) -> String {
    let words = Vec::from_iter(document.command.iter().map(|it| quote(it)));
    let command = escape(&words.join(" "));
    let (class, state) = match document.state {
        State::Running => ("warn", "was still running when this was written".into()),
        State::Exited { exit_status: 0 } => ("good", "succeeded".into()),
        State::Exited { exit_status } => ("bad", format!("failed with status {exit_status}")),
        State::Killed { signal } => ("bad", format!("was killed by signal {signal}")),
        State::Ended => ("warn", "has ended".to_owned()),
    };
    let sections = [obstacle, figures, overview, hosts, events].map(|it| it(document));
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>mos: {command}</title>
<style>{STYLE}</style>
<h1>The job <span id="state" class="{class}">{state}</span></h1>
<pre id="command">{command}</pre>
{}
<footer>mos {}. Each step is an average over {}.</footer>
</html>
"#,
        sections.join("\n"),
        env!("CARGO_PKG_VERSION"),
        duration(document.interval_seconds),
    )
}

fn obstacle(document: &Document) -> String {
    match &document.summary.obstacle {
        None if document.summary.is_unjudged => String::new(),
        None => r#"<p id="obstacle" class="none">No obstacle: the job has filled the cluster.</p>"#
            .into(),
        Some(it) => format!(
            r#"<p id="obstacle"><b>Main obstacle:</b> {}.<br><b>Remedy:</b> {}.</p>"#,
            escape(&it.cause),
            escape(it.remedy)
        ),
    }
}

fn figures(document: &Document) -> String {
    let (it, overhead) = (&document.summary, document.overhead);
    let mut all = vec![
        ("Elapsed", duration(it.elapsed_seconds)),
        (
            "Busy CPUs",
            format!("{:.1} of {}", it.average_cpus, it.available_cpus),
        ),
        ("CPU time", duration(it.cpu_seconds)),
        (
            "mos at home",
            duration(overhead.job_seconds + overhead.daemon_seconds),
        ),
        ("Home sent", bytes(it.bytes_sent as f64)),
        ("Home received", bytes(it.bytes_received as f64)),
        ("Migrations", it.migrations.to_string()),
    ];
    all.extend(tasks(it.finished_tasks, it.total_tasks).map(|it| ("Tasks", it)));
    all.extend(it.seconds_left.map(|it| ("Time left", estimate(it))));
    let protected = |share: f64| ("Protected", format!("{:.0}%", 100.0 * share));
    all.extend(it.recovery.map(|it| protected(it.protected_share)));
    let figure = |(name, value)| format!("<div><dt>{name}</dt><dd>{value}</dd></div>");
    format!(
        "<dl>{}</dl>",
        String::from_iter(all.into_iter().map(figure))
    )
}

fn legend(entries: &[(&str, &str)]) -> String {
    let entry = |(class, text): &(_, _)| format!(r#"<li><i class="{class}"></i>{text}</li>"#);
    format!(
        r#"<ul class="legend">{}</ul>"#,
        String::from_iter(entries.iter().map(entry))
    )
}

/// For each interval, the sum of `value` over `hosts`.
fn sum(hosts: &[Host], value: impl Fn(&Host, usize) -> f64) -> Vec<f64> {
    let count = hosts.first().map_or(0, |it| it.workers.len());
    Vec::from_iter((0..count).map(|at| hosts.iter().map(|it| value(it, at)).sum()))
}

fn highest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

fn new_chart(document: &Document, top: f64) -> Chart {
    let width = document.summary.elapsed_seconds.max(1e-3) / document.interval_seconds;
    Chart::new(width, top)
}

/// The stacked states of the workers, and the value at the top.
fn workers(document: &Document, hosts: &[Host], min_top: f64) -> (Chart, f64) {
    let runnable = |it: &Host, at: usize| it.computing[at] + it.waiting_for_cpu[at];
    let active = |it: &Host, at: usize| runnable(it, at) + it.waiting_for_home[at];
    let layers = [
        sum(hosts, |it, at| it.computing[at]),
        sum(hosts, runnable),
        sum(hosts, active),
        sum(hosts, |it, at| active(it, at).max(it.workers[at])),
    ];
    let top = highest(&layers[3]).max(min_top);
    let mut chart = new_chart(document, top);
    for ((class, _), values) in STATES.iter().zip(&layers).rev() {
        chart.area(class, values);
    }
    (chart, top)
}

fn overview(document: &Document) -> String {
    let (all, summary) = (&document.hosts[..], &document.summary);
    let (cpus, home) = (f64::from(summary.available_cpus), &all[..1]);
    let (mut busy, busy_top) = workers(document, all, cpus);
    busy.line("limit", &[cpus]);

    let memory_of = |hosts| sum(hosts, |it, at| it.memory_bytes[at] as f64);
    let memory_top = highest(&memory_of(all));
    let mut memory = new_chart(document, memory_top);
    memory.area("second", &memory_of(all));
    memory.area("first", &memory_of(home));

    let lengths = lengths(summary.elapsed_seconds, document.interval_seconds);
    let sent = sum(home, |it, at| it.bytes_sent[at] as f64 / lengths[at]);
    let received = sum(home, |it, at| it.bytes_received[at] as f64 / lengths[at]);
    let traffic_top = highest(&sent).max(highest(&received));
    let mut traffic = new_chart(document, traffic_top);
    traffic.line("first", &sent);
    traffic.line("second", &received);

    let row = |title: &str, top: String, chart: Chart, entries: &[(&str, &str)]| {
        let (svg, legend) = (chart.finish(title), legend(entries));
        format!(r#"<div class="row"><div><h2>{title}</h2>0 to {top}</div>{svg}{legend}</div>"#)
    };
    let states = [&STATES[..], &[("line limit", "CPUs of the cluster")]].concat();
    let places = [("second", "on servers"), ("first", "at home")];
    let directions = [
        ("line first", "home sent"),
        ("line second", "home received"),
    ];
    format!(
        r#"<section id="overview">{}{}{}<div class="row"><div></div>{}</div></section>"#,
        row("Workers", format!("{busy_top:.0}"), busy, &states),
        row("Memory", bytes(memory_top), memory, &places),
        row("Traffic", bytes(traffic_top) + "/s", traffic, &directions),
        chart::axis(summary.elapsed_seconds),
    )
}

fn hosts(document: &Document) -> String {
    let lane = |host: &Host| {
        let (mut chart, _) = workers(document, std::slice::from_ref(host), 1.0);
        chart.marks("arrival", &host.migrations, 0.35);
        chart.marks("loss", &host.losses, 1.0);
        let name = escape(&host.name) + if host.home { " (home)" } else { "" };
        let (total, most) = (&host.total, highest(&host.workers));
        let values = [
            format!("{most:.0}"),
            duration(total.computing),
            bytes(total.memory as f64),
            bytes(total.sent + total.received),
        ];
        let (svg, cells) = (chart.finish(&name), cells(&values));
        format!(r#"<div class="row host"><div title="{name}">{name}</div>{svg}{cells}</div>"#)
            + "\n"
    };
    let density = match document.hosts.len() {
        ..=8 => "few",
        9..=32 => "several",
        _ => "many",
    };
    let heading = cells(&["Workers", "CPU time", "Memory", "Traffic"].map(String::from));
    let axis = chart::axis(document.summary.elapsed_seconds);
    format!(
        r#"<section id="hosts" class="{density}"><header><h2>Workers by host</h2>{}</header>
<div class="row heading"><div></div>{axis}{heading}</div>{}</section>"#,
        legend(&[&STATES[..], &MARKS].concat()),
        String::from_iter(document.hosts.iter().map(lane)),
    )
}

fn cells(values: &[String]) -> String {
    format!(
        r#"<div class="cells"><span>{}</span></div>"#,
        values.join("</span><span>")
    )
}

fn events(document: &Document) -> String {
    let mut lines = document.summary.remarks();
    if document.link_test_bytes > 0 {
        let size = bytes(document.link_test_bytes as f64);
        lines.push(format!(
            "{size} of home's traffic measured the links, and is not in the charts"
        ));
    }
    lines.extend(document.losses.iter().map(|it| {
        let outcome = if it.recovered {
            ", and was recovered"
        } else {
            ""
        };
        let time = duration(it.seconds);
        format!(
            "after {time}, process {} was lost on {}{outcome}",
            it.pid, it.host
        )
    }));
    let all: u64 = document
        .hosts
        .iter()
        .map(|it| u64::from(it.total.losses))
        .sum();
    let omitted = all.saturating_sub(document.losses.len() as u64);
    lines.extend((omitted > 0).then(|| format!("{omitted} later losses are not listed")));
    let items = String::from_iter(lines.iter().map(|it| format!("<li>{}</li>", escape(it))));
    match items.is_empty() {
        true => items,
        false => {
            format!(r#"<section id="notes"><h2>Notes and losses</h2><ul>{items}</ul></section>"#)
        }
    }
}
