//! Where this node keeps copies of private files (`private.conf`). They are unlinked, so they
//! vanish with the host.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::config::private::Whose;
use crate::config::{Hosts, NodeMap, Paths};
use crate::sys::{nameless, unix};
use crate::wire::client::Client;

const MEGABYTE: u64 = 1 << 20;
/// The limit per process if no directory is configured.
const MEMORY_LIMIT: u64 = 10 * MEGABYTE;

#[derive(Debug)]
pub struct Store {
    /// `None` for memory.
    dir: Option<PathBuf>,
    /// Bytes per process.
    pub(super) limit: u64,
}

impl Store {
    pub fn of(home: Ipv4Addr) -> Store {
        let paths = Paths::from_env();
        let map = NodeMap::read(&paths.map(), &Hosts::of(&paths));
        let whose = match map.is_ok_and(|map| map.canonical(home).is_some()) {
            true => Whose::Cluster,
            false => Whose::Others,
        };
        let conf = Client::private_conf(&paths).ok();
        let place = conf.as_ref().and_then(|conf| conf.place(whose));
        let limit = place.map_or(MEMORY_LIMIT, |place| u64::from(place.limit) * MEGABYTE);
        match place.filter(|place| nameless::create(&place.dir).is_ok()) {
            Some(place) => Store {
                dir: Some(place.dir.clone()),
                limit,
            },
            None => Store {
                dir: None,
                limit: limit.min(MEMORY_LIMIT),
            },
        }
    }

    /// Creates an empty file.
    pub fn file(&self) -> io::Result<File> {
        match &self.dir {
            Some(dir) => nameless::create(dir),
            None => unix::memfd(c"private"),
        }
    }
}
