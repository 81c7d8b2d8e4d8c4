//! Checks of the configuration files. Each is read separately, so that no error hides another.

use std::fs::File;
use std::io::ErrorKind;

use super::Findings;
use crate::config::{
    self, BatchConf, Config, Hosts, MaxGuests, MosrunConf, Partner, Paths, QueueConf, UserView,
};
use crate::wire::cpu::Cpu;

const MAX_ERRORS_PER_FILE: usize = 10;

pub fn check(paths: &Paths, findings: &mut Findings) {
    let hosts = Hosts::of(paths);
    let is_denied = |error: std::io::Error| error.kind() == ErrorKind::PermissionDenied;
    let is_secret_hidden = File::open(paths.secret()).is_err_and(is_denied);
    let config = Config::read(paths).map(|config| nodes(&config, findings));
    let errors = [
        config.err(),
        config::read_secret(&paths.secret()).err(),
        config::Encryption::read(&paths.encryption()).err(),
        UserView::read(&paths.userview(), &hosts).err(),
        Partner::read_all(&paths.partners(), &hosts).err(),
        config::read_ports(&paths.ports()).err(),
        config::read_speed(&paths.speed()).err(),
        config::read_retainpri(&paths.retainpri()).err(),
        config::outage::read(paths).err(),
        config::links::LinksConf::read(paths).err(),
        MaxGuests::read(&paths.maxguests()).err(),
    ];
    let (_, mut mosrun) = MosrunConf::read_valid(&paths.mosrun());
    mosrun.truncate(MAX_ERRORS_PER_FILE);
    for error in errors.iter().flatten().chain(&mosrun) {
        if !(is_secret_hidden && error.file == paths.secret()) {
            findings.invalid(error);
        }
    }
    hidden_features(paths, findings);
    findings.0.accepts_batch = batch(paths, findings);
    findings.0.queue = queue(paths, findings);
    if paths.log_mosrun().exists() && !paths.system_log().exists() {
        let (file, socket) = (paths.log_mosrun(), paths.system_log());
        findings.fault(
            &format!("jobs are not logged: {} does not exist", socket.display()),
            &format!("start a syslog daemon, or remove {}", file.display()),
        );
    }
}

fn nodes(config: &Config, findings: &mut Findings) {
    let links = config::links::LinksConf::read(&config.paths).unwrap_or_default();
    let is_reachable = |node: std::net::Ipv4Addr| {
        node.is_loopback() == config.address.is_loopback() || links.routes.contains_key(&node)
    };
    if !config.map.nodes().all(is_reachable) {
        let file = config.paths.map();
        findings.fault(
            &format!("{} has both loopback and network addresses", file.display()),
            "list each node by an address that the others can reach; for names, check /etc/hosts",
        );
    }
    let mut numbered = (1..=u16::MAX).filter_map(|n| Some((n, config.view.address(n.into())?)));
    if let Some((number, node)) = numbered.find(|(_, node)| config.canonical(*node).is_none()) {
        findings.note(&format!(
            "node {number} of userview.map, {node}, is neither in mosix.map nor in a partner cluster"
        ));
    }
}

fn hidden_features(paths: &Paths, findings: &mut Findings) {
    let (file, cpu) = (paths.hidden(), Cpu::here());
    let names = findings.valid(config::read_hidden(&file));
    if let Some(name) = names
        .iter()
        .flatten()
        .find(|it| cpu.has_named(it).is_none())
    {
        findings.fault(
            &format!("unknown CPU feature \"{name}\"; no features are hidden"),
            &format!("correct or remove that name in {}", file.display()),
        );
    }
}

/// Returns whether the node accepts batch jobs.
fn batch(paths: &Paths, findings: &mut Findings) -> Option<bool> {
    let conf = findings.valid(BatchConf::read(&paths.batch()))?;
    if conf.root && !conf.accept {
        findings.note("\"root yes\" in batch.conf has no effect without \"accept yes\"");
    }
    Some(conf.accept)
}

/// Returns the checksum of the policies.
fn queue(paths: &Paths, findings: &mut Findings) -> Option<u32> {
    let file = paths.queue();
    let text = findings.valid(config::read_text(&file))?;
    let (conf, errors) = QueueConf::parse(&text.unwrap_or_default(), &file, paths);
    for error in errors.iter().take(MAX_ERRORS_PER_FILE) {
        findings.invalid(error);
    }
    if conf.max_running == Some(0) {
        findings.note("\"max-running 0\" in queue.conf holds the queue");
    }
    if !conf.fair_share && !conf.weights.is_empty() {
        findings.note("the weights in queue.conf have no effect without \"fair-share yes\"");
    }
    errors.is_empty().then(|| conf.checksum())
}
