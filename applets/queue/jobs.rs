//! The commands that run.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;

use crate::home::launch::{self, Checkpoints, Options};
use crate::home::saved::series::Series;
use crate::sys::launch::interface_open;
use crate::sys::unix::{self, Ended, Fork, SignalMask};
use crate::sys::{ancestry, process, procfs};

use super::signals::Sentinel;
use super::split::Line;
use crate::applets::mosrun::JobOptions;

/// The standard shell, and what is there where it is not.
const SHELL: &str = "bash";
const OTHER_SHELL: &str = "sh";

/// How a command ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Success,
    Failure,
    /// `mosmigrate chkexit` terminated one of its processes.
    Checkpointed,
}

pub struct Jobs {
    sentinel: Option<Sentinel>,
    running: HashMap<i32, Line>,
    /// Children that were here before this program was.
    others: Vec<i32>,
    /// What all were sent last.
    sent: Option<i32>,
    /// Of each command.
    options: Options,
    job: JobOptions,
    shell: &'static str,
    /// What commands find as their input, and which signals they block.
    input: File,
    mask: SignalMask,
}

impl Jobs {
    /// Brings this process and all commands to come under one warden.
    ///
    /// # Errors
    ///
    /// In words, when there cannot be any.
    pub fn new(options: &Options, job: JobOptions, mask: SignalMask) -> io::Result<Jobs> {
        let input = File::open("/dev/null")?;
        launch::enter(&Options {
            start: launch::Location::Home,
            lock: None,
            // They are of the commands.
            checkpoints: Checkpoints::default(),
            ..options.clone()
        })?;
        let inherited = interface_open("lock", 0, 0)? != 0;
        // This process has little to compute, and much to do with others that are here.
        interface_open("lock", 1, 1)?;
        let path =
            std::env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/bin:/usr/bin".into());
        let mut places = std::env::split_paths(&path);
        let shell = match places.any(|place| place.join(SHELL).is_file()) {
            true => SHELL,
            false => OTHER_SHELL,
        };
        // Started first, so that it is among the children that are never signaled.
        let sentinel = Sentinel::start().ok();
        // A batch job inherits no options from this process.
        let base = match job.is_batch_job() {
            true => options.clone(),
            false => Options::default(),
        };
        Ok(Jobs {
            sentinel,
            running: HashMap::new(),
            others: procfs::children(std::process::id() as i32)?,
            sent: None,
            // The others are inherited.
            options: Options {
                start: options.start.clone(),
                force: options.force,
                needmem: options.needmem,
                lock: Some(options.lock.unwrap_or(inherited)),
                checkpoints: options.checkpoints.clone(),
                quiet: true,
                ..base
            },
            job,
            shell,
            input,
            mask,
        })
    }

    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// The running commands, in file order.
    pub fn lines(&self) -> Vec<Line> {
        let mut lines: Vec<Line> = self.running.values().cloned().collect();
        lines.sort_by_key(|line| line.number);
        lines
    }

    /// Whether the commands may have been told to terminate.
    pub fn were_signaled(&self) -> bool {
        self.sent.is_some() || self.sentinel.as_ref().is_none_or(Sentinel::was_signaled)
    }

    /// Starts a command.
    ///
    /// # Errors
    ///
    /// When processes have run out; the command is given back.
    pub fn start(&mut self, line: Line) -> Result<(), (Line, io::Error)> {
        match unix::fork() {
            Ok(Fork::Parent { child }) => {
                self.running.insert(child, line);
                Ok(())
            }
            Ok(Fork::Child) => {
                let number = line.number;
                let (status, why) = self.become_command(line);
                eprintln!("mosrun: line {number}: {why}");
                std::process::exit(status)
            }
            Err(error) => Err((line, error)),
        }
    }

    /// Returns only if that failed: exit status and message.
    fn become_command(&mut self, line: Line) -> (i32, String) {
        // It may take a while to start, and is not to be taken for the queue until then.
        let prepared = process::set_name(self.shell)
            .and_then(|()| unix::dup_onto(self.input.as_raw_fd(), 0))
            .and_then(|()| self.mask.apply());
        if let Err(error) = prepared {
            return (1, error.to_string());
        }
        let mut options = std::mem::take(&mut self.options);
        if let Some(name) = &mut options.checkpoints.file {
            *name = Series::named(name).of_line(line.number);
        }
        let words = [OsStr::new(self.shell), OsStr::new("-c")];
        options.program = words.map(OsStr::to_owned).to_vec();
        options.program.push(OsString::from_vec(line.text));
        self.job.exec(options)
    }

    /// A command that has ended, and how. To be called until there is none.
    pub fn ended(&mut self) -> Option<(Line, Exit)> {
        while let Ok(Some((pid, how))) = unix::reap(-1, false) {
            if let Some(line) = self.running.remove(&pid) {
                let exit = match (interface_open("moschkexit", 1, pid.into()), how) {
                    (Ok(1), _) => Exit::Checkpointed,
                    (_, Ended::Exited(0)) => Exit::Success,
                    _ => Exit::Failure,
                };
                return Some((line, exit));
            }
        }
        // Orphans of those that have ended.
        self.signal_children(|pid| !self.running.contains_key(&pid));
        None
    }

    /// Signals all commands, with what they have started.
    pub fn signal(&mut self, signal: i32) {
        // What a command starts just before it gets the signal comes to this process when the command has ended.
        if let Err(error) = unix::become_subreaper() {
            log::debug!("cannot become a subreaper: {error}");
        }
        self.sent = Some(signal);
        self.signal_children(|_| true);
    }

    /// Signals these children of this process, with what they have started, if anything is to be signalled.
    fn signal_children(&self, which: impl Fn(i32) -> bool) {
        let Some(signal) = self.sent else { return };
        let mut pids = procfs::children(std::process::id() as i32).unwrap_or_default();
        pids.retain(|pid| which(*pid) && !self.others.contains(pid));
        for pid in ancestry::subtrees(pids, |_| true) {
            // One that has ended needs none.
            let _ = unix::kill(pid, signal);
        }
    }
}
