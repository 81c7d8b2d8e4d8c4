//! Waits in the queue. The reservation lasts until this process exits, whether or not it executes
//! another program.

use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::home::launch::{self, Location, Options};
use crate::sys::{process, unix};
use crate::wire::again::{persist_for, with_mosd};
use crate::wire::control::{FromMosd, ToMosd};
use crate::wire::frame::{LIMIT_BEFORE_AUTH, read_frame, write_frame};
use crate::wire::load::Load;
use crate::wire::node::{Opening, Verdict};
use crate::wire::queue::client::{Session, error_of};
use crate::wire::queue::command::escape;
use crate::wire::queue::ext::{RequestExt, Terms};
use crate::wire::queue::{
    Allowed, DEFAULT_PRIORITY, MAX_COMMAND, Mode, Needs, Purpose, Reply, Request, Submission,
    Ticket,
};

use super::{Placement, QueueOptions, feasible};
use crate::applets::{cluster, job_ids};

const RETRY_DELAY: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl QueueOptions {
    /// The ticket of this process, if it has been chosen.
    pub fn ticket(&self) -> Option<Ticket> {
        self.ticket
            .filter(|it| it.0 == process::pid())
            .map(|it| it.1)
    }

    /// A copy with which this process keeps its position however often it waits.
    pub fn with_ticket(&self) -> QueueOptions {
        let ticket = self.ticket().unwrap_or_else(|| Ticket(unix::random_u64()));
        QueueOptions {
            ticket: Some((process::pid(), ticket)),
            ..self.clone()
        }
    }

    /// Makes the next wait give up the reservation on `node`.
    pub fn decline(&mut self, node: Option<Ipv4Addr>) {
        self.declined = node;
    }

    /// Waits until a migratable job may start, and sets its start node in `options`.
    pub fn admit(&self, options: &mut Options) -> io::Result<()> {
        let Some(node) = self.wait(options, self.placement(options)?)? else {
            return Ok(());
        };
        match options.start {
            // The node has just accepted the job. If it fails now, a start at home keeps the job.
            Location::Node(_) => options.force |= options.lock != Some(true),
            // -b places each program of a parallel job by itself.
            Location::Best if self.processes > Some(1) && options.lock != Some(true) => {}
            Location::Home | Location::Best => {
                options.start = Location::Node(node.to_string());
                options.force = true;
            }
        }
        Ok(())
    }

    fn placement(&self, options: &Options) -> io::Result<Placement> {
        let single_node = options.lock == Some(true);
        let allowed = match &options.start {
            Location::Node(name) => match with_mosd(|mut mosd| mosd.resolve(name)) {
                Ok(node) if node.alive || !options.force => Allowed::Nodes(vec![node.name]),
                Err(error) if !options.force => return Err(error),
                _ => Allowed::Home,
            },
            Location::Home if self.wants_home || single_node => Allowed::Home,
            _ => Allowed::Anywhere,
        };
        Ok(Placement {
            allowed,
            single_node,
        })
    }

    /// Records the job ID and waits for a reservation. Returns the reserved node,
    /// or `None` if the job is to start without one. Adds variables to the job's environment.
    pub fn wait(&self, options: &Options, placement: Placement) -> io::Result<Option<Ipv4Addr>> {
        let needs = Needs {
            processes: self.cpus(),
            memory_mb: options
                .needmem
                .or_else(launch::inherited_memory)
                .unwrap_or(0),
            expected_seconds: self.expected_seconds.or(self.terms.limit_seconds),
            allowed: placement.allowed,
            single_node: placement.single_node || self.terms.is_threaded,
        };
        // A mosd that is down is reported, or waited for, by the submission.
        if let Ok(Some(shortage)) = feasible::check(&needs, self.terms) {
            if shortage.is_certain && (self.detaches || self.terms != Terms::default()) {
                return Err(io::Error::other(shortage.what));
            }
            eprintln!("mosrun: {}; waiting until there is one", shortage.what);
        }
        let submission = Submission {
            mode: self.mode,
            needs,
            ..self.submission(options)
        };
        let node = self.submit(submission, options.quiet)?;
        if node.is_none() && !options.quiet {
            eprintln!("mosrun: the queue is unavailable; starting anyway");
        }
        Ok(node)
    }

    /// Makes this process known to `mosq wait` and by its job ID, without reserving anything.
    pub fn register(&self, options: &Options) -> io::Result<Option<Ticket>> {
        if !self.is_queued() && self.id.or_else(job_ids::inherited).is_none() {
            return Ok(None);
        }
        let submission = self.submission(options);
        let ticket = submission.ticket;
        self.submit(submission, true).map(|_| Some(ticket))
    }

    fn submission(&self, options: &Options) -> Submission {
        let mut words = match options.program.is_empty() {
            true => std::env::args_os().collect(),
            false => options.program.clone(),
        };
        // Escaped, so that monitors can tell the program from its arguments.
        if let Some(program) = words.first_mut() {
            *program = escape(&program.to_string_lossy()).into();
        }
        let command = words.join(" ".as_ref());
        Submission {
            ticket: self.ticket().unwrap_or_else(|| Ticket(unix::random_u64())),
            mode: Mode::Unqueued,
            id: self.id.or_else(job_ids::inherited),
            priority: self.priority.unwrap_or(DEFAULT_PRIORITY),
            needs: Needs::default(),
            enclosing: job_ids::enclosing(),
            command: command
                .to_string_lossy()
                .chars()
                .take(MAX_COMMAND)
                .collect(),
            declined: self.declined,
        }
    }

    fn submit(&self, mut submission: Submission, quiet: bool) -> io::Result<Option<Ipv4Addr>> {
        let is_required = self.mode == Mode::Required || !self.is_queued() && self.id.is_some();
        if let Some(id) = self.id {
            job_ids::export(id);
        }
        let persist = || persist_for(self.is_queued().then(process::pid));
        if !submission.enclosing.is_empty() {
            persist();
        }
        let mut session = match Session::open() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported && !is_required => {
                return Ok(None);
            }
            session => session?,
        };
        persist();
        let mut is_retrying = false;
        let mut shows_notice = !quiet && io::stderr().is_terminal();
        let mut notify = || {
            if std::mem::take(&mut shows_notice) {
                let pid = process::pid();
                eprintln!("mosrun: waiting in the queue (see \"mos q why {pid}\")");
            }
        };
        loop {
            let reply = match self.terms == Terms::default() || submission.mode == Mode::Unqueued {
                true => session.ask(&Request::Submit(submission.clone()), &mut notify),
                false => session.exchange(
                    &RequestExt::Submit(submission.clone(), self.terms),
                    &mut notify,
                ),
            };
            match reply? {
                Reply::Start { node, home } if node == home || accepts(node).unwrap_or(false) => {
                    job_ids::export_enclosing(submission.ticket);
                    return Ok(Some(node));
                }
                Reply::Start { node, .. } => submission.declined = Some(node),
                Reply::Done => return Ok(None),
                Reply::Unavailable(_) if !is_required => return Ok(None),
                // Otherwise all remaining lines of -S would fail in quick succession.
                Reply::Unavailable(why) if quiet && submission.mode == Mode::Required => {
                    if !std::mem::replace(&mut is_retrying, true) {
                        eprintln!("mosrun: {why}; retrying");
                    }
                    std::thread::sleep(RETRY_DELAY);
                }
                other => return Err(error_of(other)),
            }
        }
    }
}

/// Whether the node accepts this home's processes now. The manager learns of a failure seconds later,
/// and in that time one job after another would fail, or start at home instead.
fn accepts(node: Ipv4Addr) -> io::Result<bool> {
    let mut mosd = cluster::connect()?;
    let FromMosd::Relation {
        forbidden: None, ..
    } = mosd.ask(&ToMosd::Relation { node })?
    else {
        return Ok(false);
    };
    let Some((load, _)) = mosd.resolve(&node.to_string())?.load else {
        return Ok(false);
    };
    let mut stream = mosd.connect_node(node)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    if load.flags & Load::SUPPORTS_QUEUE == 0 {
        // An earlier version answers only this slower request.
        write_frame(&mut stream, &Opening::Ask)?;
        return Ok(crate::node::read_report(&mut stream)?.refuses.is_none());
    }
    write_frame(&mut stream, &Opening::Queue(Purpose::Probe))?;
    Ok(read_frame::<Verdict>(&mut stream, LIMIT_BEFORE_AUTH)? == Verdict::Accept)
}
