//! Checks that the job's environment still matches its checkpoint.

use std::fs::File;
use std::io::{self, Write};

use super::asking::Others;
use crate::config::Paths;
use crate::home::checkpoint::saved::Checkpoint;
use crate::home::checkpoint::saved::relocation::Relocation;
use crate::home::checkpoint::saved::tree::memory_files;

pub fn warn(message: &str) {
    let message = crate::sys::terminal::printable(message);
    // A closed standard error must not prevent the restart.
    let _ = io::stderr().write_all(format!("mosrun: warning: {message}\n").as_bytes());
}

/// Warns of files that have changed since `checkpoint`, which was read from `file`.
///
/// # Errors
///
/// If the restart would corrupt a file, or `truncate` is set and truncation fails.
pub fn check_files(
    checkpoint: &Checkpoint,
    file: &File,
    others: &Others,
    truncate: bool,
) -> io::Result<()> {
    if let Checkpoint::Tree(saved) = checkpoint {
        memory_files::check_owners(&saved.tree)?;
    }
    let (files, stamps) = checkpoint.data_files();
    let mut changes = files.changes(stamps, others)?;
    if truncate {
        if stamps.is_empty() {
            warn("--truncate has no effect: the checkpoint records no file sizes");
        }
        // Do not discard output for a checkpoint that cannot reproduce it.
        Checkpoint::open(file.try_clone()?)?.verify()?;
        changes.truncate_appended()?;
    }
    changes.into_warnings().for_each(|message| warn(&message));
    Ok(())
}

/// Follows a job directory that was moved together with the checkpoint `file`.
///
/// # Errors
///
/// If mosrun was not started in the new directory: the checkpoint alone may have been copied there.
pub fn relocate(checkpoint: &mut Checkpoint, file: &File) -> io::Result<Option<Relocation>> {
    let Some(moved) = Relocation::apply(checkpoint, file) else {
        return Ok(None);
    };
    let (old, new) = moved.directories();
    let missing = format!("the job's directory {old:?} does not exist");
    if std::env::current_dir()? != new {
        return Err(io::Error::other(format!(
            "{missing}; if it was moved to {new:?}, restart from there"
        )));
    }
    warn(&format!("{missing}; using {new:?}"));
    Ok(Some(moved))
}

/// The job's `PATH` and `MOSIX_ROOT` name the temporary node on which it was started. Makes them lead
/// to the present node.
///
/// # Errors
///
/// If another user has taken such a name, and could thus replace the job's commands.
pub fn link_former_nodes(checkpoint: &Checkpoint) -> io::Result<()> {
    for directory in &checkpoint.job().node_directories {
        match Paths::from_env().link_from(directory.as_ref()) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(io::Error::other(format!(
                    "the job has {directory:?} in its PATH, which now belongs to another user"
                )));
            }
            Err(error) => warn(&format!(
                "commands of mos will not work within the job: cannot create {directory:?}: {error}"
            )),
            Ok(()) => {}
        }
    }
    Ok(())
}
