//! The description of a tree's private directories that movers and checkpoints share.

use serde::{Deserialize, Serialize};

use super::Mounted;

/// The private directories of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Private {
    pub names: Vec<String>,
    pub mounted: Mounted,
}
