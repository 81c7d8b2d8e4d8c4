//! Lists the nodes that a job may use, and starts it on one of them.

use std::collections::HashSet;
use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::batch::{Link, Outcome, caller, cluster};
use crate::home::launch::{self, Location, Options};
use crate::sys::launch::{NOT_STARTED, interface_open, plain, set_variable};
use crate::sys::unix;
use crate::wire::again::with_mosd;
use crate::wire::batch::{Answer, Query};
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::events::Event;

use super::command_line;
use super::node_list::Listed;
use super::options::{BatchOptions, Kind};
use crate::applets::cluster::unexpected;
use crate::applets::common::leave_wrapper;

/// The exit status after losing the job or its I/O.
const LOST: i32 = 255;
/// How many candidates `-b` compares.
const SAMPLE: usize = 1024;
/// How long gossip may take to report a restarted or newly enabled node.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);
const MEMORY_RETRY: Duration = Duration::from_secs(1);

/// An exit status and a message.
type Failure = (i32, String);

fn not_started(error: &io::Error) -> Failure {
    (NOT_STARTED, plain(error))
}

impl BatchOptions {
    /// The nodes on which the job may start, in random order and never empty. `None` if these options
    /// choose no node: for an ordinary job without `-j`, and for a job that runs here (`-h`, `-F`).
    pub fn candidates(&self, options: &Options) -> io::Result<Option<Vec<Ipv4Addr>>> {
        let deadline = Instant::now() + GOSSIP_DELAY;
        loop {
            match self.current_candidates(options) {
                Err(error)
                    if error.kind() == io::ErrorKind::HostUnreachable
                        && Instant::now() < deadline =>
                {
                    std::thread::sleep(GOSSIP_DELAY / 30)
                }
                result => return result,
            }
        }
    }

    /// Like [`BatchOptions::candidates`], but includes the listed nodes that are unavailable now.
    pub fn candidates_to_await(&self, options: &Options) -> io::Result<Option<Vec<Ipv4Addr>>> {
        match self.list(options).filter(|_| !options.force) {
            Some(list) => with_mosd(|mut client| list.nodes(Listed::All, &mut client)).map(Some),
            None => self.candidates(options),
        }
    }

    /// Fails with `HostUnreachable` if no suitable node is known at present.
    fn current_candidates(&self, options: &Options) -> io::Result<Option<Vec<Ipv4Addr>>> {
        const HINT: &str = "accepts this user's batch jobs; see batch.conf in mosbatch(1)";
        let (mut nodes, why_none) = match (self.list(options), &options.start) {
            (Some(list), _) => {
                let mut nodes =
                    match with_mosd(|mut client| list.nodes(Listed::Available, &mut client)) {
                        Err(_) if options.force => return Ok(None),
                        result => result?,
                    };
                if self.is_batch_job() && !nodes.is_empty() {
                    let accepting: HashSet<Ipv4Addr> = accepting_nodes()?.into_iter().collect();
                    nodes.retain(|node| accepting.contains(node));
                    (nodes, format!("no node in -j{list} {HINT}"))
                } else {
                    (nodes, format!("no node in -j{list} is available"))
                }
            }
            (None, Location::Best) if self.is_batch_job() => {
                (accepting_nodes()?, format!("no node {HINT}"))
            }
            (None, Location::Node(name)) if self.is_batch_job() => {
                return match with_mosd(|mut client| client.resolve(name)) {
                    Ok(node) if options.force && !node.alive => Ok(None),
                    Ok(node) => Ok(Some(vec![node.address])),
                    Err(_) if options.force => Ok(None),
                    Err(error) => Err(error),
                };
            }
            _ => return Ok(None),
        };
        nodes.sort_by_cached_key(|_| unix::random_u64());
        match nodes[..] {
            [] if options.force => Ok(None),
            [] => Err(io::Error::new(io::ErrorKind::HostUnreachable, why_none)),
            _ => Ok(Some(nodes)),
        }
    }

    /// Runs the job on one of its [`BatchOptions::candidates`]. Returns only on failure.
    pub fn run_on(&self, nodes: Option<Vec<Ipv4Addr>>, mut options: Options) -> Failure {
        let Some(kind) = self.kind else {
            self.set_start(nodes, &mut options);
            return launch::exec(options);
        };
        if let Err(error) = leave_wrapper(&mut options) {
            return not_started(&error);
        }
        match nodes.map(|nodes| connect(nodes, &options)) {
            Some(Ok((node, link))) => {
                let (status, why) = self.run_remotely(kind, node, link, &options);
                (status, format!("{node}: {why}"))
            }
            Some(Err(error)) if !options.force => not_started(&error),
            _ => self.run_here(kind, options),
        }
    }

    /// Makes the first of the candidates the start node of an ordinary job.
    pub fn set_start(&self, nodes: Option<Vec<Ipv4Addr>>, options: &mut Options) {
        match nodes.unwrap_or_default().first() {
            Some(node) => options.start = Location::Node(node.to_string()),
            None if self.list(options).is_some() => options.start = Location::Home,
            None => {}
        }
    }

    fn run_remotely(&self, kind: Kind, node: Ipv4Addr, link: Link, options: &Options) -> Failure {
        let (program, args) = match kind {
            Kind::Native => command_line::native(options),
            Kind::Migratable => command_line::migratable(options),
        };
        // Under an outer mosrun, migrating this process would only slow down the job's I/O.
        let _ = interface_open("lock", 1, 1);
        let request = match caller::request(program, args, self.directory.clone(), self.input) {
            Ok(request) => request,
            Err(error) => return not_started(&error),
        };
        report_start(Some(node), options);
        let result = caller::run(link, &request);
        report_end(&result);
        match result {
            Ok(Outcome::Exited(status)) => std::process::exit(status),
            Ok(Outcome::Killed(signal)) => caller::die_by(signal),
            Ok(Outcome::NotStarted { status, why }) => (status, why),
            Err(error) => (LOST, plain(&error)),
        }
    }

    fn run_here(&self, kind: Kind, mut options: Options) -> Failure {
        if let Some(directory) = &self.directory {
            if let Err(error) = std::env::set_current_dir(directory) {
                let why = format!(
                    "cannot change to directory {}: {}",
                    directory.display(),
                    plain(&error)
                );
                return (NOT_STARTED, why);
            }
            set_variable("PWD", Some(directory.as_os_str()));
        }
        match kind {
            Kind::Native => {
                report_start(None, &options);
                launch::exec_native_with(&options)
            }
            Kind::Migratable => {
                options.start = Location::Home;
                options.checkpoints.anchor();
                launch::exec(options)
            }
        }
    }
}

fn report_start(node: Option<Ipv4Addr>, options: &Options) {
    let name = options
        .program
        .first()
        .and_then(|it| Path::new(it).file_name());
    let command = name.unwrap_or_default().to_string_lossy().into_owned();
    Event::BatchStarted { node, command }.report();
}

fn report_end(result: &io::Result<Outcome>) {
    let how = match result {
        Ok(Outcome::Exited(status)) => format!("exited with status {status}"),
        Ok(Outcome::Killed(signal)) => format!("was killed by signal {signal}"),
        Ok(Outcome::NotStarted { why, .. }) => format!("could not run: {why}"),
        Err(error) => format!("was lost: {}", plain(error)),
    };
    let lost = result.is_err();
    Event::BatchEnded { lost, how }.report();
}

fn ask(query: Query) -> io::Result<Answer> {
    let question = ToMosd::Batch(query);
    match with_mosd(|mut client| client.ask(&question))? {
        FromMosd::Batch(answer) => Ok(answer),
        _ => Err(unexpected()),
    }
}

fn accepting_nodes() -> io::Result<Vec<Ipv4Addr>> {
    match ask(Query::Candidates)? {
        Answer::Candidates(nodes) => Ok(nodes),
        _ => Err(unexpected()),
    }
}

/// Tries the nodes until one admits the job: with `-b` the best first, otherwise in order.
fn connect(mut nodes: Vec<Ipv4Addr>, options: &Options) -> io::Result<(Ipv4Addr, Link)> {
    let mut refusal = io::Error::other("no node is available");
    while let Some(&first) = nodes.first() {
        let node = match options.start {
            Location::Best => best(&nodes[..nodes.len().min(SAMPLE)], options)?,
            _ => first,
        };
        match cluster::connect(node) {
            Ok(link) => return Ok((node, link)),
            Err(error) => refusal = error,
        }
        nodes.retain(|other| *other != node);
    }
    Err(refusal)
}

/// The best of `nodes`. Waits until one has the memory requested with `-m`.
fn best(nodes: &[Ipv4Addr], options: &Options) -> io::Result<Ipv4Addr> {
    let megabytes = options.needmem.unwrap_or(0);
    let mut announce = !options.quiet && io::stderr().is_terminal();
    loop {
        match ask(Query::Choose {
            nodes: nodes.to_vec(),
            megabytes,
        })? {
            Answer::Chosen(node) => return Ok(node),
            // mosd has lost their load reports; connecting shows whether they are down.
            Answer::Wait if megabytes == 0 => return Ok(nodes[0]),
            Answer::Wait => {}
            Answer::TooLarge => {
                return Err(io::Error::other(format!(
                    "no node that accepts the job has {megabytes} MB of memory"
                )));
            }
            Answer::Candidates(_) => return Err(unexpected()),
        }
        if std::mem::take(&mut announce) {
            eprintln!("mosrun: waiting for a node with {megabytes} MB of free memory");
        }
        std::thread::sleep(MEMORY_RETRY);
    }
}
