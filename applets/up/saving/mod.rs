//! Saves the job of `mos up -C` when it has to end, and continues it from a checkpoint.

mod claim;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use clap::{Arg, ArgGroup, value_parser};

use self::claim::{Claim, Holder, Running};
use super::doubts::quoted;
use super::switch;
use crate::applets::checkpoint::series::{Entry, Mosd, Restart, SeriesFiles};
use crate::applets::cluster;
use crate::config::{Paths, host_name};
use crate::wire::control::{After, FromMosd, Outcome, Target, ToMosd};

/// The exit status of a job that was saved and stopped: `EX_TEMPFAIL` of sysexits(3).
const UNFINISHED: u8 = 75;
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
    pub saves_on_term: bool,
}

fn warn(text: impl std::fmt::Display) {
    eprintln!("mos up: warning: {text}");
}

impl Options {
    /// Selects and checks the checkpoint of a restart, and warns of what would prevent the next.
    pub fn prepare(&self, mosd: Mosd) -> io::Result<(Option<Restart>, Option<Saving>)> {
        let (restart, saving) = match &self.origin {
            Origin::Command(name) => {
                let series = name.as_deref().map(SeriesFiles::named).transpose()?;
                (None, series.map(|it| self.begin(it)).transpose()?)
            }
            Origin::File(path) => {
                let restart = Restart::open(path)?;
                let saving = restart.series()?.map(|it| self.begin(it)).transpose()?;
                (Some(restart), saving)
            }
            Origin::Newest(name) => {
                // Without the lock, another job could still add a newer one.
                let saving = self.begin(SeriesFiles::named(name)?)?;
                (Some(saving.newest()?), Some(saving))
            }
        };
        (restart.iter()).try_for_each(|it| it.check(&self.other_files, mosd))?;
        match &saving {
            Some(saving) => (saving.series.obstacles(self.size, mosd).iter()).for_each(warn),
            None if self.saves_on_term => {
                return Err(io::Error::other(
                    "--save-on-term needs a job that was started with -C",
                ));
            }
            None => {}
        }
        Ok((restart, saving))
    }

    fn begin(&self, series: SeriesFiles) -> io::Result<Saving> {
        let (path, is_new) = (series.path(), matches!(self.origin, Origin::Command(_)));
        let selection = ["--continue".into(), path.clone().into_os_string()];
        let words = Vec::from_iter(self.lasting_words.iter().chain(&selection).map(quoted));
        let holder = Holder::this_process(format!("mos up {}", words.join(" ")))?;
        let (claim, path) = (Claim::take(&series.lock_file(), &holder), path.display());
        let before = series.list();
        match &claim {
            Err(claim::Error::File(error)) => log::info!("cannot lock {path}: {error}"),
            Err(why) if is_new => warn(format!("the name {path} is in use: {why}")),
            Err(why) => return Err(io::Error::other(format!("cannot restart {path}: {why}"))),
            Ok(_) if is_new && !before.is_empty() => warn(format!(
                "this job replaces the checkpoints {path}.* of an earlier one, which --continue would restart"
            )),
            Ok(_) => {}
        }
        Ok(Saving {
            series,
            before,
            claim: claim.ok(),
            holder: Mutex::new(holder),
            saves_on_term: self.saves_on_term,
        })
    }
}

impl Saving {
    fn newest(&self) -> io::Result<Restart> {
        let restart = (self.series).newest(|what| warn(format!("{what}, and is not used")))?;
        // Otherwise the next --continue would select this file again, and repeat the work since.
        if restart.series()?.as_ref() != Some(&self.series) {
            let path = restart.path.display();
            return Err(io::Error::other(format!(
                "{path} was saved under another name, which its job keeps; restart it with -R"
            )));
        }
        Ok(restart)
    }

    fn holder(&self) -> MutexGuard<'_, Holder> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The command runs as `pid`, on the node of `paths`.
    pub fn on_start(&self, paths: &Paths, pid: i32) {
        let mut holder = self.holder();
        let root = std::path::absolute(paths.root()).unwrap_or_default();
        holder.running = Some(Running { root, pid });
        if let Some(Err(error)) = self.claim.as_ref().map(|it| it.write(&holder)) {
            warn(format!("\"mos up --save\" will not find this job: {error}"));
        }
    }

    /// Saves the job and has it exit, or reports why it keeps running.
    pub fn stop(&self, cause: &str) {
        eprintln!("mos up: saving the job, because {cause}");
        let running = wait_for(|| self.holder().running.clone());
        let saved = running.map_or(Err(not_started()), |it| save_and_exit(&it));
        if let Err(why) = saved
            && self.series.final_since(&self.before).is_none()
        {
            eprintln!("mos up: the job was not saved, and continues: {why}");
        }
    }

    /// Call when the command has exited.
    pub fn on_exit(&self) {
        if let Some(path) = self.series.final_since(&self.before) {
            eprintln!("mos up: {}", how_to_continue(&path, &self.holder()));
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

fn save_and_exit(job: &Running) -> io::Result<()> {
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
        FromMosd::Result(Outcome::Stayed(why)) => Err(io::Error::other(why.to_string())),
        FromMosd::Result(Outcome::Gone) => Err(io::Error::other("it has exited")),
        FromMosd::Result(_) => Ok(()),
        _ => Err(cluster::unexpected()),
    };
    // The first process may be waiting for a node.
    order(Target::Continue)?;
    order(Target::Save(After::ExitsWith(UNFINISHED)))
}

/// `mos up --save NAME`. Returns when the job's `mos up` has released its nodes.
pub fn save(name: &str) -> io::Result<()> {
    let series = SeriesFiles::named(name)?;
    let (path, before) = (series.path(), series.list());
    let holder = match Holder::read(&series.lock_file()) {
        Some(holder) if holder.host != host_name()? => {
            return Err(io::Error::other(format!(
                "the job of {} was started as {holder}; run this command there",
                path.display()
            )));
        }
        Some(holder) if holder.owner.is_running() => holder,
        _ => {
            let why = format!("no mos up is running with -C {}", path.display());
            return Err(io::Error::other(why));
        }
    };
    let saved = (holder.running.as_ref()).map_or(Err(not_started()), save_and_exit);
    // The node may have ended before it could reply.
    let Some(checkpoint) = series.final_since(&before) else {
        let why = saved.err().unwrap_or(io::ErrorKind::NotFound.into());
        return Err(io::Error::other(format!("the job was not saved: {why}")));
    };
    while holder.owner.is_running() {
        std::thread::sleep(POLL_INTERVAL);
    }
    println!("{}", how_to_continue(&checkpoint, &holder));
    Ok(())
}
