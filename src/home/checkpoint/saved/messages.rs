//! What `mos up` writes to a file of the job after the job was saved and has exited. A restart neither
//! repeats these messages nor should overwrite them.
//!
//! Only `mos up` knows that the job has written none of them. It stores [`state`] in the [`record_file`]
//! as it ends, and a restart that finds the same state continues the file at its end.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::data_files::O_ACCMODE;
use super::relocation::Relocation;
use super::stamp::{Stamp, Stamps};
use super::tree::Tree;
use super::{Checkpoint, Head};

/// `.NAME.stopped`, for the checkpoints `name` in `directory`.
pub(crate) fn record_file(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!(".{name}.stopped"))
}

/// Describes the caller's standard error at the checkpoint and now. `None` unless that is a file of
/// the job, and has grown.
pub(crate) fn state(checkpoint: &Checkpoint) -> Option<String> {
    let own = rustix::fs::fstat(io::stderr()).ok()?;
    let is_own = |path: &&String| {
        fs::metadata(path).is_ok_and(|it| (it.dev(), it.ino()) == (own.st_dev, own.st_ino))
    };
    let stamps = checkpoint.data_files().1;
    let path = stamps.keys().find(is_own)?;
    Some(format!("{}{path}\n", growth(path, stamps)?))
}

/// The first two lines of a record.
fn growth(path: &str, stamps: &Stamps) -> Option<String> {
    let (saved, now) = (stamps.get(path)?, Stamp::read(path)?);
    (now.size > saved.size).then(|| format!("{}\n{}\n", saved.line(), now.line()))
}

/// Returns the [`growth`] and the pathname.
fn split(record: &str) -> Option<(&str, &str)> {
    let (growth, path) = record.split_at(record.find('/')?);
    Some((growth, path.strip_suffix('\n')?))
}

/// If a file has grown only by messages, changes `checkpoint` as if they had preceded it, and returns
/// the pathname. `moved` has been applied to `checkpoint`, and `replaced` holds the arguments of `mosrun -O`.
pub(crate) fn skip(
    checkpoint: &mut Checkpoint,
    moved: Option<&Relocation>,
    replaced: &BTreeMap<i32, String>,
) -> Option<String> {
    let series = checkpoint.series()?;
    let (directory, name) = series.rsplit_once('/')?;
    let record = fs::read_to_string(record_file(&Path::new("/").join(directory), name)).ok()?;
    let (recorded, path) = split(&record)?;
    let mut path = path.to_owned();
    moved.iter().for_each(|it| it.rewrite([&mut path]));
    let (files, stamps) = checkpoint.data_files();
    if growth(&path, stamps)? != recorded || files.is_replaced(&path, replaced) {
        return None;
    }
    match checkpoint {
        Checkpoint::One(saved) => skip_in_process(&mut saved.head, Some(&path)),
        Checkpoint::Tree(saved) => skip_in_tree(&mut saved.tree, Some(&path)),
    }?;
    Some(path)
}

/// Repeats [`skip`], which has returned `path`, for a checkpoint that was read again.
pub(crate) fn skip_in_process(head: &mut Head, path: Option<&str>) -> Option<()> {
    let path = path?;
    let advance = accept(path, &mut head.stamps)?;
    for file in head.files.iter_mut().filter(|it| it.path == path) {
        advance(file.flags, &mut file.position);
    }
    Some(())
}

/// The same for a tree.
pub(crate) fn skip_in_tree(tree: &mut Tree, path: Option<&str>) -> Option<()> {
    let path = path?;
    let advance = accept(path, &mut tree.stamps)?;
    for file in &mut tree.opened {
        if tree.things[file.thing].name == path {
            advance(file.flags, &mut file.position);
        }
    }
    Some(())
}

/// Renews the stamp of `path`. Returns a function that moves a writer's offset from the old end to the new.
fn accept(path: &str, stamps: &mut Stamps) -> Option<impl Fn(u32, &mut u64) + use<>> {
    let stamp = stamps.get_mut(path)?;
    let now = Stamp::read(path).filter(|it| it.size >= stamp.size)?;
    let saved = std::mem::replace(stamp, now);
    Some(move |flags, offset: &mut u64| {
        if flags & O_ACCMODE != 0 && *offset == saved.size {
            *offset = now.size;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_is_still_read() {
        let growth = "4711 1799182561.000000042\n4800 1799182562.000000007\n";
        let record = format!("{growth}/home/ann/two\nlines\n");
        assert_eq!(split(&record), Some((growth, "/home/ann/two\nlines")));
        assert_eq!(split(record.trim_end()), None);
    }
}
