//! The description of a tree's private directories that movers and checkpoints share.

use std::ops::Deref;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Mounted;

/// The private directories of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Private {
    pub names: Vec<String>,
    pub mounted: Mounted,
}

/// Keeps the former field `Private::root` readable. A real field would break struct literals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageRoot {
    /// The storage directory. Empty if there is none, and after deserialization.
    pub root: PathBuf,
}

impl Deref for Private {
    type Target = StorageRoot;

    fn deref(&self) -> &StorageRoot {
        &self.mounted.1
    }
}
