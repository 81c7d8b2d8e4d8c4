//! What the user's recent jobs have used with each package. The cache of home's mosd keeps these
//! lists for as long as servers keep the pieces. A wrong list only costs time.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ffi::OsStr;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::cache::content::{self, Content, Kind};
use crate::cache::service::{Reply, Request, Service};
use crate::sys::backing::Backing;
use crate::sys::mem::word64;
use crate::wire::control::HomeFile;

const MAX_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum List {
    /// The first member of each piece.
    Pieces,
    /// The paths of directories and libraries that are in no piece.
    Dependencies,
}

#[derive(Default)]
pub(super) struct Recent {
    service: Option<Service>,
    /// For the packages that this job has used.
    lists: HashMap<(PathBuf, List), Vec<PathBuf>>,
}

impl List {
    fn limit(self) -> usize {
        match self {
            List::Pieces => 128,
            List::Dependencies => 32,
        }
    }
}

fn name_of(package: &Path, list: List) -> HomeFile {
    let digest = *blake3::hash(package.as_os_str().as_bytes()).as_bytes();
    // No file has this home and size.
    HomeFile {
        home: Ipv4Addr::UNSPECIFIED,
        name: (word64(&digest, 0), word64(&digest, 8)),
        size: MAX_BYTES,
        changed: [list as u64, 0],
    }
}

impl Recent {
    /// The list of earlier jobs, for the first call with this package and list.
    pub(super) fn recall(&mut self, package: &Path, list: List) -> Vec<PathBuf> {
        let Entry::Vacant(entry) = self.lists.entry((package.to_owned(), list)) else {
            return Vec::new();
        };
        let service = self.service.get_or_insert_with(Service::connect);
        let earlier = load(service, package, list).unwrap_or_default();
        entry.insert(earlier).clone()
    }

    /// Does nothing unless the list has been recalled.
    pub(super) fn record(&mut self, package: &Path, list: List, path: &Path) {
        if let Some(paths) = self.lists.get_mut(&(package.to_owned(), list))
            && let Some(service) = &mut self.service
            && paths.len() < list.limit()
            && paths.iter().all(|it| it != path)
        {
            paths.push(path.to_owned());
            if let Err(error) = store(service, name_of(package, list), paths) {
                log::debug!("cannot record the use of {}: {error}", package.display());
            }
        }
    }
}

fn load(service: &mut Service, package: &Path, list: List) -> Option<Vec<PathBuf>> {
    let (Reply::Found, Some(file)) = service.ask(&Request::Get(name_of(package, list)))? else {
        return None;
    };
    let (len, mut bytes) = (file.metadata().ok()?.len().min(MAX_BYTES), Vec::new());
    content::read_chunks(&file, len, |it| io::Write::write_all(&mut bytes, it)).ok()?;
    let paths = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let paths = paths
        .map(PathBuf::from)
        .filter(|it| list == List::Dependencies || it.starts_with(package));
    Some(paths.take(list.limit()).collect())
}

fn store(service: &mut Service, name: HomeFile, paths: &[PathBuf]) -> io::Result<()> {
    let bytes = Vec::from_iter(paths.iter().map(|it| it.as_os_str().as_bytes())).join(&0);
    let mut copy = Backing::new()?;
    copy.write(0, &bytes)?;
    copy.close()?;
    let content = Content {
        file: name,
        kind: Kind::Program,
        len: bytes.len() as u64,
        digest: blake3::hash(&bytes).into(),
    };
    service.insert(content, &copy.file()?);
    Ok(())
}
