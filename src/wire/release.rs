//! Which release a program is of. After an upgrade, the wardens, movers and hosts of the release before run on with the processes that they
//! have, and speak as they did: mosd understands both, and passes on between nodes for which of them a connection is.

use std::fmt;

use super::node::VERSION;

/// The last version whose programs do not tell mosd theirs (`ToMosd::Speaks`).
pub const SILENT: u32 = 23;

/// What the release before lacks: how many of the last fields of each struct. Whoever raises `VERSION` begins this list anew; fields that
/// are added have a default (`#[serde(default)]`).
const NEW_FIELDS: &[(&str, usize)] = &[
    #[cfg(test)]
    ("Grown", 1),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    This,
    Before,
}

impl Release {
    /// The release that speaks this version, if it is one that is still understood.
    pub fn of(version: u32) -> Option<Release> {
        match version {
            VERSION => Some(Release::This),
            _ if version == VERSION - 1 => Some(Release::Before),
            _ => None,
        }
    }

    pub fn version(self) -> u32 {
        match self {
            Release::This => VERSION,
            Release::Before => VERSION - 1,
        }
    }

    /// How many of its `all` fields this struct has there.
    pub(super) fn fields(self, name: &str, all: usize) -> usize {
        let new = || NEW_FIELDS.iter().find(|(other, _)| *other == name);
        match self {
            Release::This => all,
            Release::Before => all - new().map_or(0, |(_, count)| *count),
        }
    }
}

/// Two programs do not understand each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unlike {
    pub ours: u32,
    pub theirs: u32,
}

impl fmt::Display for Unlike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unlike { ours, theirs } = self;
        write!(
            f,
            "it uses version {theirs} of the mos protocol, but this node's mosd uses version {ours}"
        )
    }
}
