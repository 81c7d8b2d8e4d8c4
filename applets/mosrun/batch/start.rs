//! Lists the nodes that a job may use, and starts it on one of them.

use std::collections::HashSet;
use std::io::{self, IsTerminal, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::batch::cluster::{self, Prepared, Refusal, Setup, Trailer};
use crate::batch::{Outcome, caller};
use crate::home::launch::{self, Location, Options};
use crate::sys::launch::{NOT_STARTED, interface_open, plain, set_variable};
use crate::sys::{socket, unix};
use crate::wire::again::{persist_for, with_mosd};
use crate::wire::batch::{Answer, Query};
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::events::Event;
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame};
use crate::wire::queue::Ticket;
use crate::wire::queue::client::confirms;
use crate::wire::queue::ext::RequestExt;
use crate::wire::queue::history::End;

use super::command_line;
use super::node_list::Listed;
use super::options::{BatchOptions, Kind};
use crate::applets::cluster::unexpected;

/// The exit status after losing the job or its I/O.
const LOST: i32 = 255;
/// How many candidates `-b` compares.
const SAMPLE: usize = 1024;
/// When this many nodes cannot start a job, the fault is taken to be the job's.
const MAX_REFUSALS: usize = 64;
/// How long gossip may take to report a restarted or newly enabled node.
const GOSSIP_DELAY: Duration = Duration::from_secs(3);
const TRAILER_TIMEOUT: Duration = Duration::from_millis(500);
const MEMORY_RETRY: Duration = Duration::from_secs(1);

/// An exit status and a message.
pub type Failure = (i32, String);

pub fn not_started(error: &io::Error) -> Failure {
    (NOT_STARTED, plain(error))
}

/// Where a job starts.
pub enum Start {
    Relay(Prepared),
    /// In this process. An ordinary job then migrates to the first of the nodes, if any.
    Here(Option<Vec<Ipv4Addr>>),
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

    /// What a node must provide for the job.
    pub fn setup(&self, options: &Options, memory_mb: u64, gpus: u16) -> io::Result<Setup> {
        let (program, _) = command_line::native(options);
        let request = caller::request(program, Vec::new(), self.directory.clone(), self.input)?;
        Ok(Setup {
            directory: request.directory,
            program: request.program,
            search: std::env::var_os("PATH"),
            memory_mb,
            gpus,
        })
    }

    /// Runs the job, and reports its end to the queue if it has a ticket. Returns only on failure.
    pub fn run(&self, start: Start, mut options: Options, ticket: Option<Ticket>) -> Failure {
        match (start, self.kind) {
            (Start::Relay(relay), _) => {
                let node = relay.node;
                let (status, why) = self
                    .run_remotely(relay, &options, ticket)
                    .unwrap_or_else(|error| not_started(&error));
                (status, format!("{node}: {why}"))
            }
            (Start::Here(_), Some(kind)) => self.run_here(kind, options),
            (Start::Here(nodes), None) => {
                self.set_start(nodes, &mut options);
                launch::exec(options)
            }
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

    fn run_remotely(
        &self,
        relay: Prepared,
        options: &Options,
        ticket: Option<Ticket>,
    ) -> io::Result<Failure> {
        let (program, args) = match self.is_native() {
            true => command_line::native(options),
            false => command_line::migratable(options),
        };
        // Under an outer mosrun, migrating this process would only slow down the job's I/O.
        let _ = interface_open("lock", 1, 1);
        let request = caller::request(program, args, self.directory.clone(), self.input)?;
        let mut reader = relay.link.reader.try_clone()?;
        report_start(Some(relay.node), options);
        let result = caller::run(relay.link, &request);
        report_end(&result);
        // No trailer comes if the caller was killed while the node was unreachable.
        let follows = relay.has_trailer
            && result.is_ok()
            && socket::wait_readable(&reader, TRAILER_TIMEOUT).unwrap_or(false);
        let trailer: Trailer = follows
            .then(|| read_frame(&mut reader, LIMIT_BEFORE_AUTH).ok())
            .flatten()
            .unwrap_or_default();
        let end = end_of(&result, &trailer);
        if end == End::OutOfMemory {
            let _ = writeln!(io::stderr(), "mosrun: {}: the job {end}", relay.node);
        }
        if let Some(ticket) = ticket {
            // The job is over, so its caller need not outlast a long absence of mosd.
            persist_for(None);
            confirms(&RequestExt::Ended(ticket, relay.node, end, trailer.usage));
        }
        Ok(match result {
            Ok(Outcome::Exited(status)) => std::process::exit(status),
            Ok(Outcome::Killed(signal)) => caller::die_by(signal),
            Ok(Outcome::NotStarted { status, why }) => (status, why),
            Err(error) => (LOST, plain(&error)),
        })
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

fn end_of(result: &io::Result<Outcome>, trailer: &Trailer) -> End {
    match result {
        Ok(outcome) if trailer.ran_out_of_memory && *outcome != Outcome::Exited(0) => {
            End::OutOfMemory
        }
        Ok(Outcome::Exited(status)) => End::Exited(*status),
        Ok(Outcome::Killed(signal)) => End::Killed(*signal),
        Ok(Outcome::NotStarted { .. }) => End::NotStarted,
        Err(error) if caller::is_lost(error) => End::Lost,
        Err(_) => End::Exited(LOST),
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

/// Tries the nodes until one can start the job: with `-b` the best first, otherwise in order.
pub fn connect(
    mut nodes: Vec<Ipv4Addr>,
    options: &Options,
    setup: &Setup,
) -> Result<Prepared, Failure> {
    let mut refusals = Vec::new();
    while let Some(&first) = nodes.first()
        && refusals
            .iter()
            .filter(|(_, it): &&(_, Refusal)| !it.is_temporary)
            .count()
            < MAX_REFUSALS
    {
        let node = match options.start {
            Location::Best => best(&nodes[..nodes.len().min(SAMPLE)], options)
                .map_err(|error| not_started(&error))?,
            _ => first,
        };
        match cluster::prepare(node, setup) {
            Ok(relay) => {
                refusals
                    .iter()
                    .for_each(|(node, it)| report_unfit(*node, it));
                return Ok(relay);
            }
            Err(refusal) => refusals.push((node, refusal)),
        }
        nodes.retain(|other| *other != node);
    }
    Err(refusals
        .pop()
        .map_or((NOT_STARTED, "no node is available".into()), |(_, it)| {
            (it.status, it.why)
        }))
}

/// Removes a node that has refused a queued job from its `nodes`. Returns whether another one may
/// start it, so that a mistyped command does not wait for each node in turn.
pub fn exclude(
    nodes: &mut Vec<Ipv4Addr>,
    node: Ipv4Addr,
    refusal: &Refusal,
    setup: &Setup,
) -> bool {
    nodes.retain(|other| *other != node);
    let probe = Setup {
        gpus: 0,
        ..setup.clone()
    };
    for other in nodes.clone().into_iter().take(MAX_REFUSALS) {
        match cluster::prepare(other, &probe) {
            Ok(_) => {
                report_unfit(node, refusal);
                return true;
            }
            Err(refusal) if refusal.is_temporary => return true,
            Err(_) => nodes.retain(|it| *it != other),
        }
    }
    false
}

fn report_unfit(node: Ipv4Addr, refusal: &Refusal) {
    if !refusal.is_temporary {
        let why = refusal.why.trim_start_matches(&format!("{node}: "));
        confirms(&RequestExt::Unfit(node, why.into()));
    }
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
