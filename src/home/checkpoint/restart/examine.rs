//! Finds what would prevent a restart, without changing anything and before there is a cluster.

use std::fs::File;
use std::io;
use std::path::Path;

use super::asking::Others;
use super::clock;
pub(crate) use crate::home::checkpoint::members::{Mosd, can_restore_pids};
use crate::home::checkpoint::restore::check_cpu;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::tree::{What, restorable};
use crate::home::checkpoint::saved::{Checkpoint, files, messages};
use crate::wire::cpu::Cpu;
use crate::wire::cpu::needs::Limit;

/// Whether this process could continue a job's monotonic clock after a reboot.
pub(crate) fn can_continue_clock() -> bool {
    clock::can_advance(1).unwrap_or(true)
}

/// A checkpoint whose checksums are correct.
pub(crate) struct Verified(Checkpoint);

impl Verified {
    /// Fails with `InvalidData` if the file is damaged, or is no checkpoint.
    pub fn open(path: &Path) -> io::Result<Verified> {
        let file = File::open(path)?;
        Checkpoint::open(file.try_clone()?)?.verify()?;
        let mut checkpoint = Checkpoint::open(file.try_clone()?)?;
        Relocation::apply(&mut checkpoint, &file);
        Ok(Verified(checkpoint))
    }

    /// See [`Checkpoint::series`].
    pub fn series(&self) -> Option<String> {
        self.0.series()
    }

    /// Whether the job's standard input was a pipe or socket from outside.
    pub fn had_piped_input(&self) -> bool {
        let is_pipe = |name: &str| !name.starts_with("/dev/");
        match &self.0 {
            Checkpoint::One(saved) => (saved.head.files.iter()).any(|it| {
                it.fd == 0 && matches!(it.what, files::What::Special) && is_pipe(&it.path)
            }),
            Checkpoint::Tree(saved) => (saved.tree.things.iter())
                .any(|it| matches!(it.what, What::Outside { fd: 0 }) && is_pipe(&it.name)),
        }
    }

    /// See [`messages::state`].
    pub fn messages_state(&self) -> Option<String> {
        messages::state(&self.0)
    }

    pub fn is_portable(&self) -> bool {
        let mut programs = self.0.programs().into_iter();
        programs.all(|it| it.cpu_needs().limit() == Limit::Portable)
    }

    /// The pid of the saved job, if that is running on this machine.
    pub fn running_original(&self) -> Option<i32> {
        let original = self.0.job().original.as_ref()?;
        original.is_running().then_some(original.pid)
    }

    /// Fails if a restart on this machine would.
    pub fn check(&self, others: &Others, mosd: Mosd) -> io::Result<()> {
        let (here, mut programs) = (Cpu::here(), self.0.programs().into_iter());
        programs.try_for_each(|it| check_cpu(&here, it))?;
        let (files, stamps) = self.0.data_files();
        files.changes(stamps, others)?;
        let Checkpoint::Tree(saved) = &self.0 else {
            return Ok(());
        };
        let named = saved.tree.things.iter().filter(|it| it.what == What::Named);
        let named = named.map(|it| &it.name).filter(|_| others.is_empty());
        let directories = saved.tree.living().map(|it| &it.directory);
        let is_missing = |it: &&String| {
            !it.starts_with("/proc/") && std::fs::exists(it).is_ok_and(|exists| !exists)
        };
        if let Some(path) = named.chain(directories).find(is_missing) {
            return Err(io::Error::other(format!(
                "the job needs {path:?}, which does not exist"
            )));
        }
        if !can_restore_pids(mosd) {
            return Err(io::Error::other(
                "restoring pids needs user and PID namespaces, which this machine forbids: see \"mos check\"",
            ));
        }
        restorable::descriptor_shortage(&saved.tree).map_or(Ok(()), |it| Err(io::Error::other(it)))
    }
}
