//! The nodes that mosd has seen go down, as empty files that any job can look up cheaply.
//!
//! This is only a hint: a node that went down while mosd was not running has no file.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::PathBuf;

use super::Paths;

fn file(paths: &Paths, node: IpAddr) -> PathBuf {
    paths.var().join(format!("down-{node}"))
}

pub(crate) fn contains(paths: &Paths, node: impl Into<IpAddr>) -> bool {
    file(paths, node.into()).exists()
}

pub(crate) fn insert(paths: &Paths, node: impl Into<IpAddr>) -> io::Result<()> {
    File::create(file(paths, node.into())).map(drop)
}

pub(crate) fn remove(paths: &Paths, node: impl Into<IpAddr>) -> io::Result<()> {
    match fs::remove_file(file(paths, node.into())) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
