//! The results of all surveys, as files to offer to hosts.
//!
//! The contents of installed files are not kept. They are read again for a node that needs them.
//! mosd remembers the digest of a pack by the versions of its files, so a later job need not read them.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::cache::content::{Content, Digest, Kind};
use crate::cache::protocol::Offered;
use crate::cache::provider::Provider;
use crate::cache::service::Service;
use crate::cache::software::{Entry, MAGIC, Pack};
use crate::image::FileArea;
use crate::image::transfer::cached_files::{self, Candidate};
use crate::sys::mem::word64;
use crate::sys::openers::own_path;
use crate::sys::{unix, unseen, writers};
use crate::wire::codec;
use crate::wire::control::HomeFile;

/// Each takes up to two fds in mosd, and one in each host.
const MAX_PACKS: usize = 512;
const MAX_BYTES: u64 = 256 << 20;

/// A file at home. One on shared storage is not kept open, since NFS could not remove it then.
#[derive(Clone)]
pub(super) enum Origin {
    Open(Arc<File>),
    Path(PathBuf),
}

impl Origin {
    fn open(&self) -> io::Result<File> {
        match self {
            Origin::Open(file) => unseen::open_plainly(&own_path(file)),
            Origin::Path(path) => unseen::open_plainly(path),
        }
    }
}

enum Part {
    Bytes(Vec<u8>),
    /// The start of a file.
    File(Origin, u64),
}

/// A pack that is being made.
pub(super) struct Draft {
    pub entries: Vec<Entry>,
    parts: Vec<Part>,
    /// The size of the contents.
    size: u64,
    /// Has the contents up to the first of `unread`. `None` after a read has failed.
    hasher: Option<blake3::Hasher>,
    /// The last parts, with their lengths.
    unread: Vec<(Arc<File>, u64)>,
    /// Hashes the versions of all parts, for as long as those identify the contents.
    versions: Option<blake3::Hasher>,
}

impl Default for Draft {
    fn default() -> Draft {
        let mut hasher = blake3::Hasher::new();
        hasher.update(MAGIC);
        Draft {
            entries: Vec::new(),
            parts: vec![Part::Bytes(MAGIC.to_vec())],
            size: MAGIC.len() as u64,
            hasher: Some(hasher.clone()),
            unread: Vec::new(),
            versions: Some(hasher),
        }
    }
}

impl Draft {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn has_contents(&self) -> bool {
        self.size > MAGIC.len() as u64
    }

    /// Keeps `data`, unless it can be read again from `origin`.
    pub(super) fn append(&mut self, data: Vec<u8>, origin: Option<Origin>) {
        self.versions = None;
        self.hash_unread();
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&data);
        }
        self.size += data.len() as u64;
        self.parts.push(match origin {
            Some(origin) => Part::File(origin, data.len() as u64),
            None => Part::Bytes(data),
        });
    }

    /// Appends the first `len` bytes of a local file, whose `version` changes with its contents.
    pub(super) fn append_unread(&mut self, file: &Arc<File>, version: &HomeFile, len: u64) {
        if let Some(versions) = &mut self.versions {
            versions.update(&codec::encode(&(version, len)));
        }
        self.size += len;
        self.unread.push((Arc::clone(file), len));
        (self.parts).push(Part::File(Origin::Open(Arc::clone(file)), len));
    }

    fn hash_unread(&mut self) {
        let mut buffer = Vec::new();
        for (file, len) in std::mem::take(&mut self.unread) {
            buffer.resize(len as usize, 0);
            let is_read = (self.versions.is_none() || expose_stores(&file).is_ok())
                && file.read_exact_at(&mut buffer, 0).is_ok();
            match &mut self.hasher {
                Some(hasher) if is_read => drop(hasher.update(&buffer)),
                _ => self.hasher = None,
            }
        }
    }

    /// Reads nothing if an earlier job has had the same versions. `None` if the pack has no contents,
    /// or if a file could not be read. The deputy then reads these files.
    fn digest(&mut self, cache: &mut Service) -> Option<Digest> {
        let name = self.versions.as_ref().map(|it| {
            let hash = *it.finalize().as_bytes();
            // No file has this home.
            HomeFile {
                home: Ipv4Addr::UNSPECIFIED,
                name: (word64(&hash, 0), word64(&hash, 8)),
                size: self.size,
                changed: [word64(&hash, 16), word64(&hash, 24)],
            }
        });
        let first = self.unread.first().map(|(file, _)| Arc::clone(file));
        let has_contents = self.has_contents();
        let mut compute = || {
            self.hash_unread();
            Some(self.hasher.as_ref()?.finalize().into())
        };
        match name.zip(first) {
            _ if !has_contents => None,
            Some((name, first)) => cache.remembered_digest(name, &first, compute),
            None => compute(),
        }
    }
}

/// No lease has excluded a writer of another user's file. Its store to a page that is dirty already
/// would leave the change time as it is.
fn expose_stores(file: &File) -> io::Result<()> {
    match file.metadata()?.uid() == unix::euid() {
        true => Ok(()),
        false => writers::clean_pages(file),
    }
}

/// Fails if a file has changed, whose new contents must not leave home.
fn assemble(parts: &[Part], digest: Digest) -> io::Result<File> {
    let (mut copy, mut hasher) = (unix::memfd(c"mos-software")?, blake3::Hasher::new());
    let mut buffer = Vec::new();
    for part in parts {
        let data = match part {
            Part::Bytes(data) => data,
            Part::File(_, 0) => continue,
            Part::File(origin, len) => {
                buffer.clear();
                origin.open()?.take(*len).read_to_end(&mut buffer)?;
                &buffer
            }
        };
        hasher.update(data);
        copy.write_all(data)?;
    }
    match hasher.finalize() == digest {
        true => Ok(copy),
        false => Err(io::ErrorKind::InvalidData.into()),
    }
}

pub(super) struct PackFile {
    source: Source,
    offered: OnceLock<Option<Offered>>,
    /// A host may be able to make it from its own mounts, once it has the pack's table.
    pub follows_table: bool,
}

enum Source {
    Parts(Vec<Part>, Digest),
    /// Its digest is computed for the first offer.
    Library(Origin, Candidate),
}

impl PackFile {
    fn of_parts(parts: Vec<Part>, (digest, len): (Digest, u64), home: Ipv4Addr) -> PackFile {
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
        PackFile {
            source: Source::Parts(parts, digest),
            offered: OnceLock::from(Some(Offered { area, content })),
            follows_table: false,
        }
    }

    /// `None` unless its change time identifies its contents.
    pub(super) fn library(
        path: &Path,
        file: &File,
        origin: Origin,
        home: Ipv4Addr,
    ) -> Option<Self> {
        let status = file.metadata().ok()?;
        let name = cached_files::cache_key(&own_path(file).to_string_lossy(), &status, home);
        let candidate = Candidate {
            area: FileArea {
                path: path.to_string_lossy().into_owned(),
                ..FileArea::default()
            },
            file: name,
            end: 0,
        };
        cached_files::is_past(&candidate.file, cached_files::now()).then(|| PackFile {
            source: Source::Library(origin, candidate),
            offered: OnceLock::new(),
            follows_table: false,
        })
    }

    fn open(&self) -> io::Result<File> {
        match &self.source {
            Source::Parts(parts, digest) => assemble(parts, *digest),
            Source::Library(origin, _) => origin.open(),
        }
    }

    pub(super) fn add_to(self: &Arc<Self>, provider: &mut Provider) {
        let describe = || match &self.source {
            Source::Library(_, it) => {
                provider.describe(it.clone(), Kind::Program, &self.open().ok()?)
            }
            Source::Parts(..) => None,
        };
        if let Some(offered) = self.offered.get_or_init(describe) {
            let this = Arc::clone(self);
            provider.add_unopened(offered.clone(), move || this.open().map(Arc::new));
        }
    }
}

#[derive(Default)]
pub(super) struct Packs {
    packs: Vec<(Pack, Vec<Arc<PackFile>>)>,
    bytes: u64,
    cache: Option<Service>,
}

impl Packs {
    pub(super) fn is_full(&self) -> bool {
        self.packs.len() >= MAX_PACKS || self.bytes >= MAX_BYTES
    }

    /// `is_shared` says that all its contents are on shared storage.
    pub(super) fn add(
        &mut self,
        mut draft: Draft,
        is_shared: bool,
        mut files: Vec<PackFile>,
        home: Ipv4Addr,
    ) {
        let (bytes, size) = (codec::encode(&draft.entries), draft.size());
        let (table, len) = (blake3::hash(&bytes).into(), bytes.len() as u64);
        self.bytes += len + size;
        files.push(PackFile::of_parts(
            vec![Part::Bytes(bytes)],
            (table, len),
            home,
        ));
        let contents = draft.digest(self.cache.get_or_insert_with(Service::connect));
        files.extend(contents.map(|digest| PackFile {
            follows_table: is_shared,
            ..PackFile::of_parts(draft.parts, (digest, size), home)
        }));
        let files = files.into_iter().map(Arc::new).collect();
        self.packs.push((Pack { table, contents }, files));
    }

    /// All but the first `count` packs, and their files.
    pub(super) fn since(&self, count: usize) -> (Vec<Pack>, Vec<Arc<PackFile>>) {
        let packs = self.packs[count..].iter();
        let files = packs.clone().flat_map(|it| &it.1).cloned();
        (packs.map(|it| it.0).collect(), files.collect())
    }
}
