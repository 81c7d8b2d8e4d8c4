//! Why a node cannot be reached: in words for people, and as a kind for programs.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreached {
    /// Names the node.
    pub what: String,
    #[serde(default)]
    pub why: Why,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// Something else, which the words say.
    #[default]
    Other,
    /// It is of another version.
    Version,
    /// Its password is another.
    Secret,
    /// It ends the connection at once, as with those that are not in its map.
    Closed,
    /// Nothing listens there, or something that is not mos.
    NoDaemon,
    /// Nothing comes back.
    Silent,
    /// One node requires encryption, and the other does not offer it.
    Encryption,
}

impl Unreached {
    /// Of an error of [`Client::connect_node`](super::client::Client::connect_node) and its like.
    pub fn why(error: &io::Error) -> Why {
        let inner = error.get_ref();
        let unreached = inner.and_then(|inner| inner.downcast_ref::<Unreached>());
        unreached.map_or(Why::Other, |unreached| unreached.why)
    }
}

impl fmt::Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl std::error::Error for Unreached {}

impl From<Unreached> for io::Error {
    fn from(unreached: Unreached) -> Self {
        io::Error::other(unreached)
    }
}

/// Why a node does not take a process whose home it cannot reach.
pub fn home(why: &impl fmt::Display) -> String {
    format!("the target node cannot reach the home node: {why}")
}
