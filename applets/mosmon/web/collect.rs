//! The threads that query the cluster. Each source has its own, so a slow one delays no other.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::config::{Hosts, Paths};
use crate::sys::{accounts, procfs, unix};
use crate::wire::control::{FromMosd, Nodes, ToMosd};
use crate::wire::events::Summary;
use crate::wire::frame::{LIMIT, read_frame, write_frame};
use crate::wire::job_view;
use crate::wire::monitor::Activity;
use crate::wire::node::Opening;
use crate::wire::queue::MAX_COMMAND;
use crate::wire::queue::client::listing;
use crate::wire::queue::command::{program, unescape};
use crate::wire::queue::history::History;
use crate::wire::refusal::Refusal;

use super::doctor;
use super::model::{Cluster, INTERVAL, Shared, now_ms};
use super::node::Node;
use crate::applets::{cluster, proc};

/// The number of home nodes that are queried at the same time.
const HOME_THREADS: usize = 4;
/// Long listings cost the queue's manager more, and are requested less often.
const INTERVAL_PER_JOB: Duration = Duration::from_millis(1);
/// The doctor connects to every node, so its interval grows with the cluster.
const DOCTOR_INTERVAL: Duration = Duration::from_secs(30);
const DOCTOR_INTERVAL_PER_NODE: Duration = Duration::from_millis(600);
/// How much sooner the doctor runs after a node has failed or recovered.
const DOCTOR_SPEEDUP: u32 = 10;

/// Unless `arguments` is set, no command arguments enter the model but the user's own script names.
pub fn start(shared: &Shared, arguments: bool) -> io::Result<()> {
    let run = |task: Box<dyn FnOnce(&Shared) + Send>| {
        let shared = shared.clone();
        thread::Builder::new()
            .spawn(move || task(&shared))
            .map(drop)
    };
    let (sender, receiver) = mpsc::channel();
    let receiver = Arc::new(Mutex::new(receiver));
    for _ in 0..HOME_THREADS {
        let receiver = Arc::clone(&receiver);
        run(Box::new(move |shared| {
            while let Some(node) = receiver.lock().ok().and_then(|due| due.recv().ok()) {
                update_home(shared, node, arguments);
            }
        }))?;
    }
    run(Box::new(move |shared| watch_cluster(shared, &sender)))?;
    run(Box::new(move |shared| watch_queue(shared, arguments)))?;
    run(Box::new(move |shared| watch_jobs(shared, arguments)))?;
    run(Box::new(watch_findings))
}

fn watch_jobs(shared: &Shared, arguments: bool) {
    loop {
        let node = shared.paths();
        let mut jobs = Vec::from_iter(job_view::all_jobs().into_iter().flat_map(job_view::fetch));
        jobs.retain(|it| node.root() == Path::new(&it.cluster));
        // Root can watch every user's job.
        let is_own = |pid| procfs::status(pid).is_ok_and(|it| it.uid == unix::euid());
        for job in jobs.iter_mut().filter(|it| !arguments && !is_own(it.pid)) {
            job.name.clear();
        }
        shared.lock().jobs = jobs;
        sleep(INTERVAL);
    }
}

fn watch_cluster(shared: &Shared, due: &mpsc::Sender<Ipv4Addr>) {
    let mut names = HashMap::new();
    loop {
        let (paths, mut hosts) = (shared.paths(), None);
        let mut name = |node| {
            let read = || Hosts::of(&paths).without_resolver();
            let look_up = || hosts.get_or_insert_with(read).name(node);
            names.entry(node).or_insert_with(look_up).clone()
        };
        let result = query_cluster(&paths, &mut name).map_err(|error| error.to_string());
        if result.is_err()
            && let Some(next) = cluster::successor(&paths)
        {
            names.clear();
            shared.lock().follow(next);
            continue;
        }
        shared.lock().on_cluster(result);
        for node in shared.lock().homes.take_due(Instant::now()) {
            // The receivers never exit.
            let _ = due.send(node);
        }
        sleep(INTERVAL);
    }
}

fn query_cluster(
    paths: &Paths,
    name: &mut dyn FnMut(Ipv4Addr) -> Option<String>,
) -> io::Result<Cluster> {
    let mut client = cluster::connect_to(paths)?;
    let status = cluster::status(&mut client)?;
    let FromMosd::World { own, partners } = client.ask(&ToMosd::World)? else {
        return Err(cluster::unexpected());
    };
    let nodes = status.nodes.into_iter().map(|info| {
        let address = info.address;
        let contains = |ranges: &[Nodes]| {
            let offset = |first: &Ipv4Addr| address.to_bits().wrapping_sub(first.to_bits());
            ranges.iter().any(|(first, count)| offset(first) < *count)
        };
        let partner = partners
            .iter()
            .find(|(_, ranges)| contains(ranges) && !contains(&own));
        Node::new(info, name(address), partner.map(|(name, _)| name.clone()))
    });
    Ok(Cluster {
        here: status.me.address,
        nodes: nodes.collect(),
    })
}

fn update_home(shared: &Shared, node: Ipv4Addr, arguments: bool) {
    let mut reply = query_home(shared, node).map_err(|error| Refusal::from(error).why);
    if let Ok(Activity {
        processes, recent, ..
    }) = &mut reply
    {
        processes
            .iter()
            .for_each(|it| look_up_user(shared, it.info.uid));
        recent.iter().for_each(|it| look_up_user(shared, it.uid));
        let is_here = shared
            .lock()
            .cluster
            .last()
            .is_some_and(|it| it.here == node);
        if arguments && is_here {
            for process in processes {
                process.command = proc::command_line(process.info.pid, &process.command)
                    .chars()
                    .take(MAX_COMMAND)
                    .collect();
            }
        }
    }
    shared.lock().homes.on_reply(node, reply, now_ms());
}

/// Also stores the summary that follows the reply.
fn query_home(shared: &Shared, node: Ipv4Addr) -> io::Result<Activity> {
    let mut stream = cluster::connect_to(&shared.paths())?.connect_node(node)?;
    stream.set_read_timeout(Some(cluster::REPORT_WAIT))?;
    write_frame(&mut stream, &Opening::Monitor)?;
    let activity = read_frame(&mut stream, LIMIT)?;
    let follows = shared
        .lock()
        .homes
        .get(node)
        .is_some_and(|it| it.sends_summary);
    let summary: Option<Summary> = follows
        .then(|| read_frame(&mut stream, LIMIT))
        .transpose()?;
    for job in summary.iter().flat_map(|it| &it.batch_jobs) {
        look_up_user(shared, job.info.uid);
    }
    shared.lock().homes.set_summary(node, summary);
    Ok(activity)
}

fn look_up_user(shared: &Shared, uid: u32) {
    let is_known = shared.lock().users.contains_key(&uid);
    if !is_known {
        let name = accounts::user_name(uid);
        shared.lock().users.insert(uid, name);
    }
}

fn watch_queue(shared: &Shared, arguments: bool) {
    loop {
        let mut result = listing(&shared.paths()).map_err(|error| error.to_string());
        let jobs = result.as_mut().map_or(&mut [][..], |it| &mut it.jobs);
        let interval = INTERVAL.max(INTERVAL_PER_JOB * jobs.len() as u32);
        for job in jobs.iter_mut().map(|entry| &mut entry.job) {
            look_up_user(shared, job.uid);
            job.command = shown_command(&job.command, arguments);
        }
        let mut finished = History::of(&shared.paths()).recent().unwrap_or_default();
        for job in &mut finished {
            look_up_user(shared, job.uid);
            job.command = shown_command(&job.command, arguments);
        }
        shared.lock().finished = finished;
        shared.lock().queue.update(result);
        sleep(interval);
    }
}

/// A queued command, or only the file name of its program.
fn shown_command(command: &str, arguments: bool) -> String {
    if arguments {
        return unescape(command);
    }
    let path = unescape(program(command));
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

fn watch_findings(shared: &Shared) {
    let reachability = || {
        let (paths, model) = (shared.paths(), shared.lock());
        let has_mosd = model.cluster.current().is_some();
        let nodes = model.nodes().iter();
        let states = nodes.map(|node| has_mosd && node.is_reachable());
        (paths, Vec::from_iter(states))
    };
    loop {
        let before = reachability();
        let result = doctor::run(&shared.paths()).map_err(|error| error.to_string());
        shared.lock().findings.update(result);
        let nodes = shared.lock().nodes().len() as u32;
        for _ in 0..DOCTOR_SPEEDUP {
            sleep(DOCTOR_INTERVAL.max(DOCTOR_INTERVAL_PER_NODE * nodes) / DOCTOR_SPEEDUP);
            if reachability() != before {
                break;
            }
        }
    }
}
