//! The pieces of each package that the user's recent jobs have used. The cache of home's mosd keeps
//! these lists for as long as servers keep the pieces. A wrong list only costs time.

use std::collections::HashMap;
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

const MAX_PIECES: usize = 128;
const MAX_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Recent {
    service: Option<Service>,
    /// A member of each piece, for the packages that this job has used.
    packages: HashMap<PathBuf, Vec<PathBuf>>,
}

fn name_of(package: &Path) -> HomeFile {
    let digest = *blake3::hash(package.as_os_str().as_bytes()).as_bytes();
    // No file has this home and size.
    HomeFile {
        home: Ipv4Addr::UNSPECIFIED,
        name: (word64(&digest, 0), word64(&digest, 8)),
        size: MAX_BYTES,
        changed: [0; 2],
    }
}

impl Recent {
    /// Records that the job uses the piece with this first `member`. For the job's first piece of a
    /// package, returns those of earlier jobs.
    pub(super) fn on_use(&mut self, package: &Path, member: &Path) -> Vec<PathBuf> {
        let service = self.service.get_or_insert_with(Service::connect);
        let mut earlier = Vec::new();
        let members = self.packages.entry(package.to_owned()).or_insert_with(|| {
            earlier = load(service, package).unwrap_or_default();
            earlier.clone()
        });
        if members.len() < MAX_PIECES && members.iter().all(|it| it != member) {
            members.push(member.to_owned());
            if let Err(error) = store(service, package, members) {
                log::debug!("cannot record the use of {}: {error}", package.display());
            }
        }
        earlier
    }
}

fn load(service: &mut Service, package: &Path) -> Option<Vec<PathBuf>> {
    let (Reply::Found, Some(file)) = service.ask(&Request::Get(name_of(package)))? else {
        return None;
    };
    let (len, mut bytes) = (file.metadata().ok()?.len().min(MAX_BYTES), Vec::new());
    content::read_chunks(&file, len, |it| io::Write::write_all(&mut bytes, it)).ok()?;
    let paths = bytes.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let paths = paths
        .map(PathBuf::from)
        .filter(|it| it.starts_with(package));
    Some(paths.take(MAX_PIECES).collect())
}

fn store(service: &mut Service, package: &Path, members: &[PathBuf]) -> io::Result<()> {
    let bytes = Vec::from_iter(members.iter().map(|it| it.as_os_str().as_bytes())).join(&0);
    let mut copy = Backing::new()?;
    copy.write(0, &bytes)?;
    copy.close()?;
    let content = Content {
        file: name_of(package),
        kind: Kind::Program,
        len: bytes.len() as u64,
        digest: blake3::hash(&bytes).into(),
    };
    service.insert(content, &copy.file()?);
    Ok(())
}
