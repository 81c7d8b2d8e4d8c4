//! What mosctl tells of a node: status, localstatus, rstatus, whois.

use std::io;
use std::net::Ipv4Addr;

use crate::config::{HostNames, Paths};
use crate::node::read_report;
use crate::wire::batch_table;
use crate::wire::control::{FromMosd, NodeInfo, ToMosd};
use crate::wire::events::BatchCounts;
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame, write_frame};
use crate::wire::node::Opening;
use crate::wire::report::Report;
use serde::Serialize;

use crate::applets::cluster;
use crate::applets::encoding::Encoding;

fn numbered(number: Option<u32>) -> String {
    number.map_or_else(|| "no number".into(), |number| format!("node {number}"))
}

/// A node and what it says of itself; `None` when it does not answer.
struct Asked {
    node: NodeInfo,
    partner: Option<String>,
    /// Why processes of this node do not go there.
    forbidden: Option<String>,
    local: bool,
    /// It is part of the configuration: so is none while this node is turned off.
    configured: bool,
    report: Option<Report>,
    /// Why it does not.
    silent: Option<String>,
    /// `None` for an older release.
    batch: Option<BatchCounts>,
}

pub fn local_batch_jobs() -> BatchCounts {
    batch_table::count(&batch_table::live(&Paths::from_env()))
}

fn ask(name: Option<&str>) -> io::Result<Asked> {
    let mut client = cluster::connect()?;
    let me = cluster::status(&mut client)?.me;
    let node = match name {
        Some(name) => client.resolve(name)?,
        None => me.clone(),
    };
    let own = cluster::report(&mut client)?;
    let configured = !own.off;
    if node.address == me.address {
        return Ok(Asked {
            node,
            partner: None,
            forbidden: None,
            local: true,
            configured,
            report: Some(own),
            silent: None,
            batch: Some(local_batch_jobs()),
        });
    }
    let question = ToMosd::Relation { node: node.address };
    let FromMosd::Relation { partner, forbidden } = client.ask(&question)? else {
        return Err(cluster::unexpected());
    };
    let answer = client.connect_node(node.address).and_then(|mut stream| {
        stream.set_read_timeout(Some(cluster::REPORT_WAIT))?;
        write_frame(&mut stream, &Opening::Ask)?;
        let report = read_report(&mut stream)?;
        Ok((report, read_frame(&mut stream, LIMIT_BEFORE_AUTH).ok()))
    });
    Ok(Asked {
        node,
        partner,
        forbidden,
        local: false,
        configured,
        silent: answer.as_ref().err().map(io::Error::to_string),
        batch: answer.as_ref().ok().and_then(|(_, batch)| *batch),
        report: answer.ok().map(|(report, _)| report),
    })
}

/// What is said first of a node.
fn state(report: Option<&Report>) -> String {
    let Some(report) = report else {
        return "Not responding".into();
    };
    let modes = [
        (report.stay, "no automatic migration (stay)"),
        (
            report.lstay,
            "no automatic migration of its own processes (lstay)",
        ),
        (report.block, "guests are blocked"),
        (report.isolated, "disconnected from other clusters"),
    ];
    let first = if report.off { "Off" } else { "Running" };
    let mut words = vec![first];
    words.extend(modes.iter().filter(|(on, _)| *on).map(|(_, word)| *word));
    words.join(", ")
}

fn show_host(node: Ipv4Addr) {
    if let Some(name) = HostNames::of(&Paths::from_env()).of_address(node) {
        println!("Host:      {name}");
    }
}

pub fn status(name: Option<&str>) -> io::Result<()> {
    let asked = ask(name)?;
    println!("Status:    {}", state(asked.report.as_ref()));
    println!(
        "Address:   {} ({})",
        asked.node.address,
        numbered(asked.node.number)
    );
    show_host(asked.node.address);
    if let Some(partner) = &asked.partner {
        println!("Cluster:   {partner}");
    }
    let Some(report) = &asked.report else {
        if let Some(why) = &asked.silent {
            println!("Trouble:   {why}");
        }
        return Ok(());
    };
    show(report, asked.batch);
    if !asked.local {
        let why = asked.forbidden.as_ref().or(report.refuses.as_ref());
        match why {
            None => println!("Takes processes from here"),
            Some(why) => println!("Takes no processes from here: {why}"),
        }
    }
    Ok(())
}

/// The output of `--ron` and `--json`. Unlike the wire format, this is a stable interface.
#[derive(Serialize)]
struct Record<'a> {
    address: Ipv4Addr,
    number: Option<u32>,
    partner: Option<&'a str>,
    responding: bool,
    error: Option<&'a str>,
    status: Option<Details<'a>>,
}

#[derive(Serialize)]
struct Details<'a> {
    version: &'a str,
    off: bool,
    stay: bool,
    lstay: bool,
    block: bool,
    isolated: bool,
    load: f64,
    speed: u32,
    cpus: u32,
    memory_free_bytes: u64,
    memory_total_bytes: u64,
    swap_free_bytes: u64,
    swap_total_bytes: u64,
    processes: u32,
    remote: u32,
    frozen: u32,
    guests: u32,
    partner_guests: u32,
    max_partner_guests: Option<u32>,
    refusal: Option<&'a str>,
    config_error: Option<&'a str>,
    batch_running: Option<u32>,
    batch_started: Option<u32>,
}

pub fn encoded_status(name: Option<&str>, encoding: Encoding) -> io::Result<()> {
    let asked = ask(name)?;
    let status = asked.report.as_ref().map(|report| Details {
        version: &report.version,
        off: report.off,
        stay: report.stay,
        lstay: report.lstay,
        block: report.block,
        isolated: report.isolated,
        load: f64::from(report.load) / 100.0,
        speed: report.speed,
        cpus: report.cpus,
        memory_free_bytes: report.memory_free << 12,
        memory_total_bytes: report.memory_total << 12,
        swap_free_bytes: report.swap_free,
        swap_total_bytes: report.swap_total,
        processes: report.local,
        remote: report.away,
        frozen: report.frozen,
        guests: report.guests,
        partner_guests: report.foreign,
        max_partner_guests: report.max_guests,
        refusal: asked.forbidden.as_deref().or(report.refuses.as_deref()),
        config_error: report.complaint.as_deref(),
        batch_running: asked.batch.map(|it| it.running),
        batch_started: asked.batch.map(|it| it.started),
    });
    let record = Record {
        address: asked.node.address,
        number: asked.node.number,
        partner: asked.partner.as_deref(),
        responding: status.is_some(),
        error: asked.silent.as_deref(),
        status,
    };
    print!("{}", encoding.encode(&record)?);
    Ok(())
}

fn show(report: &Report, batch: Option<BatchCounts>) {
    println!("Load:      {:.2}", f64::from(report.load) / 100.0);
    println!(
        "Speed:     {} units, {} processor{}",
        report.speed,
        report.cpus,
        if report.cpus == 1 { "" } else { "s" }
    );
    println!(
        "Memory:    {} MB free of {} MB",
        report.memory_free >> 8,
        report.memory_total >> 8
    );
    println!(
        "Swap:      {:.1} GB free of {:.1} GB",
        gigabytes(report.swap_free),
        gigabytes(report.swap_total)
    );
    println!(
        "Processes: {} started on this node ({} of them remote), {} frozen",
        report.local, report.away, report.frozen
    );
    let limit = report
        .max_guests
        .map_or("any number".to_string(), |max| format!("at most {max}"));
    println!(
        "Guests:    {} ({} of them from other clusters, {limit} allowed)",
        report.guests, report.foreign
    );
    if let Some(BatchCounts { running, started }) = batch {
        println!("Batch:     {running} running on this node, {started} started from it");
    }
}

fn gigabytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 30)
}

pub fn local_status() -> io::Result<()> {
    let mut client = cluster::connect()?;
    let status = cluster::status(&mut client)?;
    let report = cluster::report(&mut client)?;
    println!(
        "Status:    {} (version {})",
        state(Some(&report)),
        status.version
    );
    println!(
        "Address:   {} ({}), TCP port {}",
        status.me.address,
        numbered(status.me.number),
        status.port
    );
    show_host(status.me.address);
    if report.off {
        println!("Cluster:   none: this node is turned off (mossetpe turns it on)");
    } else {
        let alive = status.nodes.iter().filter(|info| info.alive).count();
        println!("Cluster:   {alive} of {} nodes respond", status.nodes.len());
        let mut troubles = status.nodes.iter().filter_map(|info| info.trouble.as_ref());
        if let Some(first) = troubles.next() {
            let more = match troubles.count() {
                0 => String::new(),
                more => format!(", and {more} more"),
            };
            println!("Trouble:   {first}{more} (run mos ctl doctor for details)");
        }
    }
    show(&report, Some(local_batch_jobs()));
    match report.availability {
        u16::MAX => println!("Open to:   all"),
        0 => println!("Open to:   this cluster only"),
        priority => println!("Open to:   priority {priority} and better"),
    }
    if let Some(complaint) = &report.complaint {
        println!("Files:     WRONG, an earlier version is in use: {complaint}");
    }
    Ok(())
}

/// The bits of the first number (manual, rstatus).
fn status_bits(asked: &Asked) -> u32 {
    let part = u32::from(asked.configured);
    let Some(report) = &asked.report else {
        return part;
    };
    let accepts = asked.forbidden.is_none() && report.refuses.is_none() && !report.off;
    let bits = [
        (asked.configured, 1),
        (true, 2 | 512),
        (report.stay, 4),
        (report.lstay, 8),
        (report.block, 16),
        (accepts, 32),
        (report.prefers, 1024),
    ];
    let on = bits.iter().filter(|(on, _)| *on);
    on.map(|(_, bit)| *bit).sum()
}

pub fn raw_status(name: Option<&str>) -> io::Result<()> {
    let asked = ask(name)?;
    let tenths = |bytes: u64| (gigabytes(bytes) * 10.0) as u64;
    let report = asked.report.clone().unwrap_or_default();
    let numbers: [u64; 12] = [
        status_bits(&asked).into(),
        report.load.into(),
        report.availability.into(),
        report.speed.into(),
        report.cpus.into(),
        report.frozen.into(),
        report.memory_free,
        report.memory_total,
        tenths(report.swap_free),
        tenths(report.swap_total),
        report.privileged,
        (report.local - report.away + report.guests).into(),
    ];
    let words: Vec<String> = numbers.iter().map(u64::to_string).collect();
    println!("{}", words.join(" "));
    Ok(())
}

pub fn whois(node: Option<&str>) -> io::Result<()> {
    let mut client = cluster::connect()?;
    let info = match node {
        Some(name) => client.resolve(name)?,
        None => cluster::status(&mut client)?.me,
    };
    let host = crate::config::Hosts::of(&Paths::from_env()).name(info.address);
    println!(
        "{} = {}{}",
        numbered(info.number),
        info.address,
        host.map(|name| format!(" = {name}")).unwrap_or_default()
    );
    Ok(())
}
