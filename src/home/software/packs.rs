//! The results of all surveys, as files to offer to hosts.

use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use super::survey::Found;
use crate::cache::content::{Content, Digest, Kind};
use crate::cache::protocol::Offered;
use crate::cache::provider::Provider;
use crate::cache::software::{MAGIC, Pack};
use crate::image::FileArea;
use crate::image::transfer::cached_files::{self, Candidate};
use crate::sys::mem::word64;
use crate::sys::openers::own_path;
use crate::sys::unix;
use crate::wire::codec;
use crate::wire::control::HomeFile;

/// Each takes up to two fds here and in mosd, and one in each host.
const MAX_PACKS: usize = 512;
const MAX_BYTES: usize = 256 << 20;

pub(super) struct PackFile {
    file: Arc<File>,
    /// A library, whose digest is computed for the first offer.
    library: Option<Candidate>,
    offered: OnceLock<Option<Offered>>,
}

impl PackFile {
    fn in_memory(bytes: &[u8], home: Ipv4Addr) -> io::Result<(Digest, PackFile)> {
        let mut file = unix::memfd(c"mos-software")?;
        file.write_all(bytes)?;
        let (digest, len): (Digest, _) = (blake3::hash(bytes).into(), bytes.len() as u64);
        let content = Content {
            // No device has this number.
            file: HomeFile {
                home,
                name: (u64::MAX, word64(&digest, 0)),
                size: len,
                changed: [word64(&digest, 8), 1],
            },
            kind: Kind::Program,
            len,
            digest,
        };
        let area = FileArea::default();
        let file = PackFile {
            file: Arc::new(file),
            library: None,
            offered: OnceLock::from(Some(Offered { area, content })),
        };
        Ok((digest, file))
    }

    /// `None` unless its change time identifies its contents.
    fn library(path: String, file: Arc<File>, home: Ipv4Addr) -> Option<PackFile> {
        let status = file.metadata().ok()?;
        let name = cached_files::cache_key(&own_path(&file).to_string_lossy(), &status, home);
        cached_files::is_past(&name, cached_files::now()).then(|| PackFile {
            file,
            library: Some(Candidate {
                area: FileArea {
                    path,
                    ..FileArea::default()
                },
                file: name,
                end: 0,
            }),
            offered: OnceLock::new(),
        })
    }

    pub(super) fn add_to(&self, provider: &mut Provider) {
        let describe = || provider.describe(self.library.clone()?, Kind::Program, &self.file);
        if let Some(offered) = self.offered.get_or_init(describe) {
            provider.add(offered.clone(), Arc::clone(&self.file));
        }
    }
}

#[derive(Default)]
pub(super) struct Packs {
    packs: Vec<(Pack, Vec<Arc<PackFile>>)>,
    bytes: usize,
}

impl Packs {
    pub(super) fn is_full(&self) -> bool {
        self.packs.len() >= MAX_PACKS || self.bytes >= MAX_BYTES
    }

    pub(super) fn add(&mut self, found: Found, home: Ipv4Addr) -> io::Result<()> {
        if found.entries.is_empty() {
            return Ok(());
        }
        let table = codec::encode(&found.entries);
        self.bytes += table.len() + found.contents.len();
        let (table, table_file) = PackFile::in_memory(&table, home)?;
        let (contents, contents_file) = (found.contents != MAGIC)
            .then(|| PackFile::in_memory(&found.contents, home))
            .transpose()?
            .unzip();
        let libraries = found.libraries.into_iter();
        let libraries = libraries.filter_map(|(path, file)| PackFile::library(path, file, home));
        let files = [table_file]
            .into_iter()
            .chain(contents_file)
            .chain(libraries);
        let pack = Pack { table, contents };
        self.packs.push((pack, files.map(Arc::new).collect()));
        Ok(())
    }

    /// All but the first `count` packs, and their files.
    pub(super) fn since(&self, count: usize) -> (Vec<Pack>, Vec<Arc<PackFile>>) {
        let packs = self.packs[count..].iter();
        let files = packs.clone().flat_map(|it| &it.1).cloned();
        (packs.map(|it| it.0).collect(), files.collect())
    }
}
