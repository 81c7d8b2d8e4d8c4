//! What a command line of mosrun wants, or what is wrong with it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::home::launch::Options;

use crate::applets::encoding::Encoding;

/// What a command line wants.
#[derive(Debug, PartialEq, Eq)]
pub enum Wanted {
    Run(Options),
    /// `-S`: the lines of a file, so many at a time.
    Queue(usize, Options),
    /// `-R`, `-O`: what a checkpoint holds, with other files for some descriptors.
    Restart(PathBuf, BTreeMap<i32, String>, Options),
    /// `-I`: what it has open.
    Inspect(PathBuf, Option<Encoding>, Options),
    Help,
    Version,
}

/// Why a command line cannot be followed.
#[derive(Debug, PartialEq, Eq)]
pub struct Mistake(pub String);

pub fn mistake<T>(what: impl Into<String>) -> Result<T, Mistake> {
    Err(Mistake(what.into()))
}
