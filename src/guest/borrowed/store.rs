//! Where the contents of guests' private files are (`private.conf`): nameless files, which go with their host.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::config::private::Whose;
use crate::config::{Hosts, NodeMap, Paths};
use crate::sys::{nameless, unix};
use crate::wire::client::Client;

const MEGABYTE: u64 = 1 << 20;
/// So much of each process is kept in memory where there is no directory.
const MOST_IN_MEMORY: u64 = 10 * MEGABYTE;

#[derive(Debug)]
pub struct Store {
    /// `None`: in memory.
    dir: Option<PathBuf>,
    /// Most bytes of one process.
    pub limit: u64,
}

impl Store {
    /// For a guest whose home is this node.
    pub fn of(home: Ipv4Addr) -> Store {
        let paths = Paths::from_env();
        let map = NodeMap::read(&paths.map(), &Hosts::of(&paths));
        let whose = match map.is_ok_and(|map| map.canonical(home).is_some()) {
            true => Whose::Cluster,
            false => Whose::Others,
        };
        let conf = Client::private_conf(&paths).ok();
        let place = conf.as_ref().and_then(|conf| conf.place(whose));
        let limit = place.map_or(MOST_IN_MEMORY, |place| u64::from(place.limit) * MEGABYTE);
        match place.filter(|place| nameless::create(&place.dir).is_ok()) {
            Some(place) => Store {
                dir: Some(place.dir.clone()),
                limit,
            },
            None => Store {
                dir: None,
                limit: limit.min(MOST_IN_MEMORY),
            },
        }
    }

    /// An empty file.
    ///
    /// # Errors
    ///
    /// Those of making files.
    pub fn file(&self) -> io::Result<File> {
        match &self.dir {
            Some(dir) => nameless::create(dir),
            None => unix::memfd(c"private"),
        }
    }
}
