//! Keeps the target's cluster node usable if an export hides its files, as one of `~` or `/etc` does.

use std::fs::File;
use std::path::PathBuf;

use crate::config::Paths;
use crate::mrc::{Identity, identity_at};
use crate::sys::mounts::Mount;
use crate::sys::openers;

pub struct Node {
    /// A detached copy, which later mounts do not affect.
    root: Mount,
    directory: PathBuf,
    identity: Identity,
}

impl Node {
    /// Must be called before the exports are mounted.
    pub fn find() -> Option<Node> {
        let paths = Paths::from_env();
        Some(Node {
            identity: identity_at(&paths.var())?,
            directory: paths.var(),
            root: Mount::bind(paths.root()).ok()?,
        })
    }

    /// The node's root directory, if its path no longer works. It is valid for as long as `self`.
    pub fn hidden_root(&self) -> Option<File> {
        let is_hidden = identity_at(&self.directory) != Some(self.identity);
        is_hidden.then(|| openers::reference(&self.root.path()).ok())?
    }
}
