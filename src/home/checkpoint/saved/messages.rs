//! What is written to a job's standard error after the job was saved and has exited, such as the last
//! messages of `mos up`. A restart neither repeats it nor should overwrite it.
//!
//! Only `mos up` knows that the job has written none of it. It records [`state`] as it ends, and sets
//! [`VARIABLE`] for a restart that finds the same state.

use super::data_files::{DataFiles, O_ACCMODE};
use super::stamp::{Stamp, Stamps};
use super::tree::Tree;
use super::{Checkpoint, Head};

/// Has `mosrun -R` continue the job's standard error at the end of its file.
pub(crate) const VARIABLE: &str = "MOS_RESTART_AFTER_MESSAGES";

/// Describes the file of standard error at the checkpoint and now. `None` unless it has grown.
pub(crate) fn state(checkpoint: &Checkpoint) -> Option<String> {
    let (files, stamps) = checkpoint.data_files();
    let path = files.standard_error()?;
    let (saved, now) = (stamps.get(path)?, Stamp::read(path)?);
    (now.size > saved.size).then(|| format!("{}\n{}\n", saved.line(), now.line()))
}

/// Under [`VARIABLE`], changes `checkpoint` as if the messages had preceded it.
pub(crate) fn skip(checkpoint: &mut Checkpoint) {
    match checkpoint {
        Checkpoint::One(saved) => skip_in_process(&mut saved.head),
        Checkpoint::Tree(saved) => skip_in_tree(&mut saved.tree),
    };
}

pub(crate) fn skip_in_process(head: &mut Head) -> Option<()> {
    let path = head.data_files().standard_error()?.to_owned();
    let advance = accept(&path, &mut head.stamps)?;
    for file in head.files.iter_mut().filter(|it| it.path == path) {
        advance(file.flags, &mut file.position);
    }
    Some(())
}

pub(crate) fn skip_in_tree(tree: &mut Tree) -> Option<()> {
    let path = DataFiles::of_tree(tree).standard_error()?.to_owned();
    let advance = accept(&path, &mut tree.stamps)?;
    for file in &mut tree.opened {
        if tree.things[file.thing].name == path {
            advance(file.flags, &mut file.position);
        }
    }
    Some(())
}

/// Renews the stamp of `path`. Returns a function that moves a writer's offset from the old end to the new.
fn accept(path: &str, stamps: &mut Stamps) -> Option<impl Fn(u32, &mut u64) + use<>> {
    std::env::var_os(VARIABLE)?;
    let stamp = stamps.get_mut(path)?;
    let now = Stamp::read(path).filter(|it| it.size >= stamp.size)?;
    let saved = std::mem::replace(stamp, now);
    Some(move |flags, offset: &mut u64| {
        if flags & O_ACCMODE != 0 && *offset == saved.size {
            *offset = now.size;
        }
    })
}
