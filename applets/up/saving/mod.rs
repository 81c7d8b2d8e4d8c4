//! Saves the job of `mos up -C` when it has to end, and continues it from a checkpoint.

mod claim;
mod done;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::{Arg, ArgGroup, value_parser};
use rustix::fs::FileType;

pub(super) use self::claim::Claim;
use self::claim::{Holder, Running};
use super::doubts::quoted;
use super::switch;
use crate::applets::checkpoint::series::{Entry, Mosd, Restart, SeriesFiles, UNFINISHED};
use crate::applets::cluster;
use crate::config::{Paths, host_name};
use crate::wire::control::{After, FromMosd, Outcome, Target, ToMosd};

/// How long a command may take to become known to mosd.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub fn args() -> [Arg; 3] {
    let name = |id, help| {
        let arg = Arg::new(id).long(id).value_name("NAME").help(help);
        arg.value_parser(value_parser!(String))
    };
    [
        name("save", "Save and stop the running job that has -C NAME").exclusive(true),
        name(
            "continue",
            "Instead of COMMAND, restart the newest checkpoint of NAME",
        ),
        switch("save-on-term", "Save and stop the job on SIGTERM").requires("series"),
    ]
    .map(|it| it.help_heading("Saving a job"))
}

pub fn groups() -> [ArgGroup; 2] {
    [
        ArgGroup::new("restart").args(["R", "continue"]),
        ArgGroup::new("series").args(["C", "R", "continue"]),
    ]
}

/// Where a job comes from.
pub enum Origin {
    /// A command, with the name of its checkpoints if it has any.
    Command(Option<String>),
    /// `-R`
    File(PathBuf),
    /// `--continue`
    Newest(String),
}

/// What the command line says about checkpoints.
pub struct Options {
    pub origin: Origin,
    pub saves_on_term: bool,
    /// `-O`
    pub other_files: BTreeMap<i32, String>,
    /// The least memory of the job, in bytes.
    pub size: u64,
    /// The arguments of `mos up` that also apply to a restart.
    pub lasting_words: Vec<OsString>,
}

/// A job whose checkpoints have a name.
pub struct Saving {
    series: SeriesFiles,
    /// The checkpoints that this job has not written.
    before: BTreeSet<Entry>,
    /// `None` if the file cannot be written, or another job has it.
    claim: Option<Claim>,
    holder: Mutex<Holder>,
    /// The checkpoint to restart, if this process prints to the same file as the `mos up` that stopped it.
    adds_messages_to: Option<PathBuf>,
    pub saves_on_term: bool,
}

fn warn(text: impl std::fmt::Display) {
    eprintln!("mos up: warning: {text}");
}

/// The result of [`Options::prepare`].
#[derive(Default)]
pub struct Prepared {
    pub restart: Option<Restart>,
    pub saving: Option<Saving>,
    /// The lock of a checkpoint whose job has no name.
    pub claim: Option<Claim>,
}

fn has_piped_input() -> bool {
    let kind = rustix::fs::fstat(io::stdin()).map(|it| FileType::from_raw_mode(it.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

/// Locks a name for a restart. Returns `None` if the file cannot be written.
fn claim_for_restart(series: &SeriesFiles, holder: &Holder) -> io::Result<Option<Claim>> {
    let path = series.path();
    match Claim::take(&series.lock_file(), holder) {
        Ok(claim) => Ok(Some(claim)),
        Err(claim::Error::File(error)) => {
            log::info!("cannot lock {}: {error}", path.display());
            Ok(None)
        }
        Err(why) => Err(io::Error::other(format!(
            "cannot restart {}: {why}",
            path.display()
        ))),
    }
}

/// Locks a name for a new command, which runs in any case.
fn claim_for_command(series: &SeriesFiles, holder: &Holder) -> Option<Claim> {
    let (claim, path) = (Claim::take(&series.lock_file(), holder), series.path());
    let path = path.display();
    match &claim {
        Err(claim::Error::File(error)) => log::info!("cannot lock {path}: {error}"),
        Err(why) => warn(format!("the name {path} is in use: {why}")),
        Ok(_) if series.is_used() => warn(format!(
            "this job replaces the checkpoints of an earlier one with -C {path}, which --continue would restart"
        )),
        Ok(_) => {}
    }
    claim.ok()
}

impl Options {
    /// Selects and checks the checkpoint of a restart, and warns of what would prevent the next.
    pub fn prepare(&self, mosd: Mosd) -> io::Result<Prepared> {
        let mut job = Prepared::default();
        match &self.origin {
            Origin::Command(None) => {}
            Origin::Command(Some(name)) => {
                job.saving = Some(self.begin(SeriesFiles::named(name)?)?);
                if has_piped_input() {
                    warn(
                        "standard input is a pipe or socket, which a checkpoint does not include; \
                         the job cannot be stopped while data is unread there, so redirect it from a file or /dev/null",
                    );
                }
            }
            Origin::File(path) => {
                if let Some(series) = job.restart.insert(Restart::open(path)?).series()? {
                    job.saving = Some(self.begin(series)?);
                } else {
                    let file = SeriesFiles::named(&path.canonicalize()?.to_string_lossy())?;
                    job.claim = claim_for_restart(&file, &Holder::this_process(String::new())?)?;
                }
            }
            Origin::Newest(name) => {
                let series = SeriesFiles::named(name)?;
                let previous = Holder::read(&series.lock_file());
                // Without the lock, another job could still add a newer one.
                job.restart = Some(job.saving.insert(self.begin(series)?).newest()?);
                if previous.is_some_and(|it| it.is_command) {
                    warn(
                        "the exit status of a command on a kept cluster is not recorded; \
                         if this job has finished, its end is now repeated",
                    );
                }
            }
        }
        if let Some(restart) = &job.restart {
            if let Some(saving) = &mut job.saving
                && restart.has_only_messages(&saving.series)
            {
                saving.adds_messages_to = Some(restart.path.clone());
            }
            restart.check(&self.other_files, mosd)?;
            if restart.had_piped_input() && !self.other_files.contains_key(&0) {
                warn(
                    "the job's standard input was a pipe or socket; what it had not read from there is lost, \
                     and it now reads the input of this command",
                );
            }
        }
        match &job.saving {
            Some(saving) => (saving.series.obstacles(self.size, mosd).iter()).for_each(warn),
            None if self.saves_on_term => {
                return Err(io::Error::other(
                    "--save-on-term needs a job that was started with -C",
                ));
            }
            None => {}
        }
        Ok(job)
    }

    fn begin(&self, series: SeriesFiles) -> io::Result<Saving> {
        let selection = ["--continue".into(), series.path().into_os_string()];
        let words = Vec::from_iter(self.lasting_words.iter().chain(&selection).map(quoted));
        let holder = Holder::this_process(format!("mos up {}", words.join(" ")))?;
        let claim = match self.origin {
            Origin::Command(_) => claim_for_command(&series, &holder),
            _ => claim_for_restart(&series, &holder)?,
        };
        Ok(Saving {
            before: series.list(),
            series,
            claim,
            holder: Mutex::new(holder),
            adds_messages_to: None,
            saves_on_term: self.saves_on_term,
        })
    }
}

impl Saving {
    fn newest(&self) -> io::Result<Restart> {
        if done::is_recorded(&self.series.done_file()) {
            return Err(io::Error::other(format!(
                "the job of {} has finished; to repeat its end, restart a checkpoint with -R",
                self.series.path().display()
            )));
        }
        (self.series).newest(|what| warn(format!("{what}, and is not used")))
    }

    fn holder(&self) -> MutexGuard<'_, Holder> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_messages(&self, checkpoint: &Path) {
        if let Err(error) = self.series.record_messages(checkpoint) {
            log::info!("a restart will take these messages for output: {error}");
        }
    }

    /// Call after the last message that precedes the command.
    pub(crate) fn before_start(&self) {
        (self.adds_messages_to.iter()).for_each(|it| self.record_messages(it));
    }

    /// The command runs as `pid`, on the node of `paths`.
    pub fn on_start(&self, paths: &Paths, pid: i32) {
        let mut holder = self.holder();
        let root = std::path::absolute(paths.root()).unwrap_or_default();
        holder.running = Some(Running { root, pid });
        if let Some(Err(error)) = self.claim.as_ref().map(|it| it.write(&holder)) {
            warn(format!("\"mos up --save\" will not find this job: {error}"));
        }
        if let Err(error) = done::clear(&self.series.done_file()) {
            warn(format!(
                "--continue will take this job for finished: {error}"
            ));
        }
    }

    /// This process is about to become the command, which closes the lock file.
    pub fn on_exec(&self, paths: &Paths) {
        self.holder().is_command = true;
        self.on_start(paths, std::process::id() as i32);
    }

    /// Saves the job and has it exit, or reports why it keeps running.
    pub fn stop(&self, cause: &str) {
        eprintln!("mos up: saving the job, because {cause}");
        let running = wait_for(|| self.holder().running.clone());
        if let Err(why) = save_and_exit(running.as_ref(), &self.series) {
            eprintln!("mos up: the job was not saved, and continues: {why}");
        }
    }

    /// Call with the result of the command.
    pub fn on_exit(&self, status: &io::Result<ExitStatus>) {
        let code = status.as_ref().ok().and_then(ExitStatus::code);
        let Some(code) = code.and_then(|it| u8::try_from(it).ok()) else {
            return;
        };
        if let Some(path) = self.series.final_since(&self.before, code) {
            eprintln!("mos up: {}", how_to_continue(&path, &self.holder()));
            // Without the lock, a restart may be writing already.
            let take = || Claim::take(&self.series.lock_file(), &self.holder()).ok();
            let late_claim = self.claim.is_none().then(take).flatten();
            if self.claim.is_some() || late_claim.is_some() {
                self.record_messages(&path);
            }
        } else if code == 0 && self.claim.is_some() && self.series.is_used() {
            let _ = done::clear(&self.series.stopped_file());
            if let Err(error) = done::record(&self.series.done_file()) {
                warn(format!(
                    "--continue will not know that the job has finished: {error}"
                ));
            }
        }
    }
}

fn how_to_continue(checkpoint: &Path, holder: &Holder) -> String {
    let text = format!(
        "the job is saved in {}; to continue it, run: {}",
        checkpoint.display(),
        holder.continuation
    );
    crate::sys::terminal::printable(text)
}

fn not_started() -> io::Error {
    io::Error::other("it has not started yet")
}

fn wait_for<T>(mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match find() {
            None if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            found => return found,
        }
    }
}

/// Returns the checkpoint, or `None` if the program has changed its name or directory.
fn save_and_exit(job: Option<&Running>, series: &SeriesFiles) -> io::Result<Option<PathBuf>> {
    let before = series.list();
    let outcome = request_save(job.ok_or_else(not_started)?);
    let checkpoint = series.final_since(&before, UNFINISHED);
    match outcome {
        // A save can fail after its file has got its name.
        Ok(Outcome::Stayed(why)) => Err(io::Error::other(why.to_string())),
        // The job or its node may have ended before the reply.
        Ok(Outcome::Gone) if checkpoint.is_none() => Err(io::Error::other("it has exited")),
        Err(error) if checkpoint.is_none() => Err(error),
        _ => Ok(checkpoint),
    }
}

fn request_save(job: &Running) -> io::Result<Outcome> {
    let (mut client, pid) = (cluster::connect_to(&Paths::under(&job.root))?, job.pid);
    let (local, guests) = (true, false);
    wait_for(|| match client.ask(&ToMosd::List { local, guests }) {
        Ok(FromMosd::Procs { procs, .. }) => procs.iter().any(|it| it.pid == pid).then_some(()),
        _ => Some(()),
    })
    .ok_or_else(not_started)?;
    client.set_timeout(None)?;
    let mut order = |to| match client.ask(&ToMosd::Move {
        pid,
        to,
        wait: true,
    })? {
        FromMosd::Result(outcome) => Ok(outcome),
        _ => Err(cluster::unexpected()),
    };
    // The first process may be waiting for a node.
    match order(Target::Continue)? {
        failure @ (Outcome::Stayed(_) | Outcome::Gone) => Ok(failure),
        _ => order(Target::Save(After::ExitsWith(UNFINISHED))),
    }
}

/// `mos up --save NAME`. Returns when the job's `mos up` has released its nodes.
pub fn save(name: &str) -> io::Result<()> {
    let series = SeriesFiles::named(name)?;
    let path = series.path();
    let holder = match Holder::read(&series.lock_file()) {
        Some(holder) if holder.host != host_name()? => {
            return Err(io::Error::other(format!(
                "the job of {} was started as {holder}; run this command there",
                path.display()
            )));
        }
        // The lock of a job without a name has no continuation.
        Some(holder) if holder.owner.is_running() && !holder.continuation.is_empty() => holder,
        _ => {
            let why = format!("no mos up is running with -C {}", path.display());
            return Err(io::Error::other(why));
        }
    };
    let checkpoint = save_and_exit(holder.running.as_ref(), &series)
        .map_err(|why| io::Error::other(format!("the job was not saved: {why}")))?
        .ok_or_else(|| {
            io::Error::other(format!(
                "the job was saved and stopped, but has changed its directory or the name {}; \
                 restart its checkpoint with -R",
                path.display()
            ))
        })?;
    while holder.owner.is_running() {
        std::thread::sleep(POLL_INTERVAL);
    }
    if holder.is_command {
        // This removes the file, which would keep other machines from continuing the job.
        drop(Claim::take(&series.lock_file(), &holder));
    }
    println!("{}", how_to_continue(&checkpoint, &holder));
    Ok(())
}
