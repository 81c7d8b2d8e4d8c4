//! Restarting a job whose directory was moved together with its checkpoints.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::stamp::Stamps;
use super::tree::Tree;
use super::{Checkpoint, Head};
use crate::home::interface::Settings;
use crate::sys::openers;

/// The old and new pathname of the directory that holds a job and its checkpoints.
pub struct Relocation {
    old: PathBuf,
    new: PathBuf,
}

impl Relocation {
    /// Updates the pathnames in `checkpoint` if the job has moved along with its `file`.
    pub fn apply(checkpoint: &mut Checkpoint, file: &File) -> Option<Relocation> {
        match checkpoint {
            Checkpoint::One(saved) => Relocation::apply_to_process(&mut saved.head, file),
            Checkpoint::Tree(saved) => Relocation::apply_to_tree(&mut saved.tree, file),
        }
    }

    /// Updates the pathnames in `head` if the job has moved along with `checkpoint`.
    pub fn apply_to_process(head: &mut Head, checkpoint: &File) -> Option<Relocation> {
        let moved = Relocation::detect(&head.directory, &head.settings, checkpoint)?;
        moved.rewrite([&mut head.directory]);
        moved.rewrite(&mut head.standing.executable);
        moved.rewrite(&mut head.settings.checkpoint_file);
        moved.rewrite(head.files.iter_mut().map(|file| &mut file.path));
        moved.rewrite(&mut head.private);
        moved.rewrite_stamps(&mut head.stamps);
        Some(moved)
    }

    /// Updates the pathnames in `tree` if the job has moved along with `checkpoint`.
    pub fn apply_to_tree(tree: &mut Tree, checkpoint: &File) -> Option<Relocation> {
        let first = tree.members.first()?;
        let moved = Relocation::detect(&first.directory, &first.settings, checkpoint)?;
        for member in &mut tree.members {
            moved.rewrite([&mut member.directory]);
            moved.rewrite(&mut member.standing.executable);
            moved.rewrite(&mut member.settings.checkpoint_file);
        }
        moved.rewrite(tree.things.iter_mut().map(|thing| &mut thing.name));
        moved.rewrite_stamps(&mut tree.stamps);
        Some(moved)
    }

    /// The old and the new directory.
    pub fn directories(&self) -> (&Path, &Path) {
        (&self.old, &self.new)
    }

    fn detect(directory: &str, settings: &Settings, checkpoint: &File) -> Option<Relocation> {
        let directory = Path::new(directory);
        let written = directory.join(settings.checkpoint_file.as_deref().unwrap_or("ckpt"));
        let found = fs::read_link(openers::own_path(checkpoint)).ok()?;
        let (mut old, mut new) = (written.parent()?, found.parent()?);
        // The checkpoints may be in a subdirectory.
        while !directory.starts_with(old) {
            if old.file_name()? != new.file_name()? {
                return None;
            }
            (old, new) = (old.parent()?, new.parent()?);
        }
        (old.is_absolute() && !old.try_exists().ok()?).then(|| Relocation {
            old: old.to_owned(),
            new: new.to_owned(),
        })
    }

    pub(super) fn rewrite<'a>(&self, paths: impl IntoIterator<Item = &'a mut String>) {
        for path in paths {
            if let Ok(rest) = Path::new(path).strip_prefix(&self.old) {
                *path = self.new.join(rest).to_string_lossy().into_owned();
            }
        }
    }

    fn rewrite_stamps(&self, stamps: &mut Stamps) {
        for (mut path, stamp) in std::mem::take(stamps) {
            self.rewrite([&mut path]);
            stamps.insert(path, stamp);
        }
    }
}
