//! Starts a job: finds its candidate nodes, waits in the queue, and runs it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use crate::batch::cluster;
use crate::config::Paths;
use crate::home::bound;
use crate::home::launch::{self, Location, Options};
use crate::home::program::{imply_survive, set_parent_of_workers};
use crate::home::summary::{self, Display, Format};
use crate::wire::again::with_mosd;
use crate::wire::cpu::needs::Limit;
use crate::wire::queue::{Allowed, Ticket};

use super::batch::{BatchOptions, Failure, Start, connect, exclude, not_started};
use super::queueing::{Placement, QueueOptions, Retries};
use super::report;
use super::wanted::{Mistake, Wanted, mistake};
use crate::applets::common::leave_wrapper;
use crate::applets::workers::{self, Workers, tool};
use crate::applets::{job_ids, nproc};

/// The options that decide where and when a job starts.
#[derive(Default)]
pub struct JobOptions {
    pub(super) batch: BatchOptions,
    pub(super) queued: QueueOptions,
    pub(super) workers: Option<Workers>,
    pub(super) has_local_counts: bool,
    /// `--retry-tasks`
    pub(super) retries_tasks: bool,
    /// `--no-survive`
    pub(super) declines_survive: bool,
    pub(super) summary: Option<Format>,
    pub(super) report: Option<PathBuf>,
    /// `--quiet`
    pub(super) is_quiet: bool,
}

impl JobOptions {
    pub fn is_batch_job(&self) -> bool {
        self.batch.is_batch_job()
    }

    /// Registers a list of commands. If they cannot start without mosd, returns mosd's pid file:
    /// `mos down` does not remove a node while a job has that open.
    pub fn register_list(&self, options: &Options) -> io::Result<Option<File>> {
        let needs_cluster = self.queued.register(options)?.is_some()
            || self.is_batch_job()
            || self.batch.has_list(options)
            || options.needs_cluster();
        Ok(File::open(Paths::from_env().lock())
            .ok()
            .filter(|_| needs_cluster))
    }

    /// Runs the job and exits as it does. Returns only on failure, with an exit status and a message.
    pub fn exec(&self, mut options: Options) -> (i32, String) {
        if !self.is_batch_job() {
            tool::prepare_job(&mut options);
        }
        let (Ok(failure) | Err(failure)) = self.run(options);
        failure
    }

    fn run(&self, mut options: Options) -> Result<Failure, Failure> {
        let failure = |error| not_started(&error);
        let mut queued = self.queued.with_ticket();
        let mut retries = Retries::new(&queued).map_err(failure)?;
        if self.is_batch_job() || retries.any_left() {
            leave_wrapper(&mut options).map_err(failure)?;
        }
        // The shim for nproc uses the same variable.
        if workers::inherited().is_none() {
            queued.export_threads();
        }
        let (ticket, mut nodes) = self.candidates(&queued, &options).map_err(failure)?;
        loop {
            let mut options = options.clone();
            let start = match &mut nodes {
                Some(nodes) if self.is_batch_job() => {
                    match self.find_relay(&mut queued, nodes, &options) {
                        Err((_, true)) if options.force => Start::Here(None),
                        result => Start::Relay(result.map_err(|it| it.0)?),
                    }
                }
                nodes => Start::Here(
                    self.wait(&queued, nodes.clone(), &mut options)
                        .map_err(failure)?,
                ),
            };
            if let Some(start) = retries.attempt(start).map_err(failure)? {
                return Ok(self.batch.run(start, options, ticket));
            }
        }
    }

    /// Waits until a node can start a batch job. The flag of a failure says that the nodes caused it.
    fn find_relay(
        &self,
        queued: &mut QueueOptions,
        nodes: &mut Vec<Ipv4Addr>,
        options: &Options,
    ) -> Result<cluster::Prepared, (Failure, bool)> {
        let failure = |error| (not_started(&error), false);
        let setup = self
            .batch
            .setup(options, queued.total_memory_mb(options), queued.gpus())
            .map_err(failure)?;
        let mut is_any = options.start == Location::Best;
        while queued.is_queued() {
            let allowed = match is_any {
                true => Allowed::BatchNodes,
                false => Allowed::BatchNodesOf(names_of(nodes).map_err(failure)?),
            };
            let Some(node) = queued
                .wait(options, self.placement(allowed, options))
                .map_err(failure)?
            else {
                break;
            };
            queued.decline(None);
            let refusal = match cluster::prepare(node, &setup) {
                Ok(relay) => return Ok(relay),
                Err(refusal) => refusal,
            };
            queued.decline(Some(node));
            if refusal.is_temporary {
                continue;
            }
            // Nodes may have come up while the job waited.
            if std::mem::take(&mut is_any)
                && let Ok(Some(current)) = self.batch.candidates(options)
            {
                *nodes = current;
            }
            *nodes = names_of(nodes).map_err(failure)?;
            if !exclude(nodes, node, &refusal, &setup) {
                return Err(((refusal.status, refusal.why), true));
            }
        }
        connect(nodes.clone(), options, &setup).map_err(|failure| (failure, true))
    }

    /// Applies `--workers` or `-b` to the environment.
    pub(super) fn export_workers(&self, options: &mut Options) -> io::Result<()> {
        if self.workers.is_some() && !self.declines_survive {
            imply_survive();
        }
        if self.retries_tasks && self.workers.is_none() {
            return Err(io::Error::other("--retry-tasks needs --workers"));
        }
        if self.workers.is_some() {
            workers::export_retries(self.retries_tasks, !self.declines_survive);
        }
        if self.has_local_counts {
            workers::keep_counts_local();
        }
        self.select_cpu_features(options);
        match self.workers {
            Some(workers) => leave_wrapper(options)
                .and_then(|()| workers.export(options.needmem, options.portable)),
            None if (options.start == Location::Best
                || options.survives
                || options.portable == Some(true))
                && !self.is_batch_job() =>
            {
                leave_wrapper(options).map(|()| workers::export_fast_queues())
            }
            None => Ok(()),
        }
    }

    fn select_cpu_features(&self, options: &Options) {
        match options.portable {
            // It uses the CPU of its own node, whatever an enclosing job has selected.
            _ if self.is_batch_job() => bound::select(Limit::None),
            None if self.workers.is_some() || options.start == Location::Best => {
                let advises = self.workers.is_some() || io::stderr().is_terminal();
                if let Some(advice) = bound::select_with_advice().filter(|_| advises) {
                    let _ = writeln!(io::stderr(), "mosrun: {advice}");
                }
            }
            // An option is applied when the job starts.
            _ => {}
        }
    }

    /// Parses `--quiet`, `--report` or an option of the queue. Returns the words that follow.
    pub(super) fn parse_long<'a>(
        &mut self,
        word: &OsStr,
        after: &'a [OsString],
    ) -> Result<&'a [OsString], Mistake> {
        if word == "--quiet" {
            self.is_quiet = true;
            Ok(after)
        } else if word == "--report" || word.as_encoded_bytes().starts_with(b"--report=") {
            let (file, rest) = report::parse(word, after)?;
            self.report = Some(file);
            Ok(rest)
        } else {
            self.queued.parse_long(word, after)
        }
    }

    /// An option that asks for a record of the job.
    pub(super) fn record_option(&self) -> Option<&'static str> {
        let report = self.report.as_ref().map(|_| "--report");
        report.or(self.summary.map(|_| "--summary"))
    }

    /// Applies `--summary` and `--report`. `--workers` alone allows a live view, and prints on a terminal.
    pub(super) fn request_summary(&self, options: &Options) -> io::Result<()> {
        let has_workers = self.workers.is_some();
        let is_verbose = has_workers && !self.is_quiet && self.summary != Some(Format::Json);
        let terminal = (is_verbose && io::stderr().is_terminal()).then(display);
        if self.record_option().is_none() && (!has_workers || launch::is_inside()) {
            return Ok(());
        }
        let hint = terminal.map(|_| Format::Hint);
        let format = self.summary.or(hint).unwrap_or(Format::Silent);
        let prepare = |file| report::prepare(file, &options.program);
        let report = self.report.as_deref().map(prepare).transpose()?;
        let needs_all = (!bound::has_selection()).then_some(false);
        match nproc::count(options.needmem, options.portable.or(needs_all)) {
            Ok(cpus) => summary::Request {
                format,
                cpus,
                has_workers,
                report,
                terminal,
            }
            .submit(),
            Err(error) if self.record_option().is_some() => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    /// Fails if `--workers` or an option that goes with it does not suit what is `wanted`.
    pub(super) fn check_workers(&self, wanted: &Wanted) -> Result<(), Mistake> {
        let option = (self.workers.map(|_| "--workers")).or(self.record_option());
        let changes_job = matches!(self.workers, Some(Workers::Exactly(_)))
            || self.workers.is_some()
                && (self.declines_survive || self.retries_tasks || self.has_local_counts);
        match option {
            Some(option) if matches!(wanted, Wanted::Inspect(..)) || self.is_batch_job() => {
                mistake(format!("{option} cannot be used with -I or a batch job"))
            }
            _ if matches!(wanted, Wanted::Restart(..)) && changes_job => {
                mistake("the number of workers and their protection come from the checkpoint")
            }
            _ => Ok(()),
        }
    }

    /// Applies `--workers` and the options for a summary to the restart of `file`.
    pub(super) fn prepare_restart(&self, file: &Path, options: &Options) -> io::Result<()> {
        if self.workers.is_some() {
            set_parent_of_workers();
            // The job may load further modules of the hook, and this machine may lack them.
            workers::export_python_hook()?;
        }
        self.request_summary(&Options {
            program: vec!["-R".into(), file.into()],
            ..options.clone()
        })
    }

    /// Waits until a restarted job may run, and sets its start node.
    pub fn place_restart(&self, options: &mut Options) -> io::Result<()> {
        let (_, nodes) = self.candidates(&self.queued, options)?;
        let nodes = self.wait(&self.queued, nodes, options)?;
        self.batch.set_start(nodes, options);
        Ok(())
    }

    /// The job's ticket, if mosd is to know the job, and [`BatchOptions::candidates`].
    fn candidates(
        &self,
        queued: &QueueOptions,
        options: &Options,
    ) -> io::Result<(Option<Ticket>, Option<Vec<Ipv4Addr>>)> {
        if queued.is_queued() {
            return Ok((queued.ticket(), self.batch.candidates_to_await(options)?));
        }
        let ticket = queued.register(options)?;
        // A batch job does not descend from this process, so only its environment links the two.
        if let Some(ticket) = ticket.filter(|_| self.is_batch_job()) {
            job_ids::export_enclosing(ticket);
        }
        Ok((ticket, self.batch.candidates(options)?))
    }

    fn placement(&self, allowed: Allowed, options: &Options) -> Placement {
        Placement {
            allowed,
            single_node: options.lock == Some(true) || self.batch.is_native(),
        }
    }

    /// Waits for a reservation if a job without a relay is queued. Returns what is left of `nodes`.
    fn wait(
        &self,
        queued: &QueueOptions,
        nodes: Option<Vec<Ipv4Addr>>,
        options: &mut Options,
    ) -> io::Result<Option<Vec<Ipv4Addr>>> {
        let allowed = match &nodes {
            _ if !queued.is_queued() => return Ok(nodes),
            Some(nodes) => Allowed::Nodes(names_of(nodes)?),
            None if self.is_batch_job() => Allowed::Home,
            None => {
                self.batch.set_start(None, options);
                return queued.admit(options).map(|()| None);
            }
        };
        match queued.wait(options, self.placement(allowed, options))? {
            Some(reserved) if nodes.is_some() => {
                options.force |= options.lock != Some(true);
                Ok(Some(vec![reserved]))
            }
            _ => Ok(nodes),
        }
    }
}

fn display() -> Display {
    match &*std::env::var("TERM").unwrap_or_default() {
        "" | "dumb" | "unknown" => Display::Lines,
        _ => Display::Screen,
    }
}

/// The addresses by which nodes identify themselves, which differ behind an alias.
fn names_of(nodes: &[Ipv4Addr]) -> io::Result<Vec<Ipv4Addr>> {
    with_mosd(|mut mosd| {
        let name = |node: &Ipv4Addr| Ok(mosd.resolve(&node.to_string())?.name);
        nodes.iter().map(name).collect()
    })
}
