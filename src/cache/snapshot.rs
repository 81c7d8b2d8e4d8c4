//! Distributes generated data like a file, where any recent version serves all receivers.
//!
//! The first provider stores its version in its own node's cache. Others offer that one, so that
//! their receivers can get it from each other.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpStream};

use crate::cache::content::{self, Content, Kind};
use crate::cache::provider::Provider;
use crate::cache::service::{Reply, Request, Service};
use crate::cache::stream::Squeeze;
use crate::cache::{Error, receiver};
use crate::image::FileArea;
use crate::sys::backing::Backing;
use crate::sys::openers::own_path;
use crate::sys::pagemap::PAGE;
use crate::sys::poll;
use crate::wire::control::HomeFile;

pub(crate) trait Snapshot {
    /// Its approximate size in bytes.
    fn size(&self) -> u64;

    fn write(&self, out: &mut File) -> io::Result<()>;

    /// Whether what another process has written can replace it.
    fn resembles(&self, other: &mut File) -> bool;
}

/// Offers the snapshot with this ID, or nothing if the cache cannot hold it. Returns the bytes sent.
pub(crate) fn provide(
    conn: &TcpStream,
    squeeze: Option<&mut Squeeze>,
    id: (u64, u64),
    snapshot: &impl Snapshot,
) -> Result<u64, Error> {
    // No file has this home, and the size does not limit the length.
    let name = HomeFile {
        home: Ipv4Addr::UNSPECIFIED,
        name: id,
        size: u64::MAX >> 1,
        changed: [0; 2],
    };
    let mut provider = Provider::new(conn, squeeze);
    while let Some((Reply::Busy, _)) = provider.service().ask(&Request::Lock(name.clone())) {
        provider.keep_alive()?;
    }
    let service = provider.service();
    let copy = find(service, &name, snapshot).or_else(|| create(service, name, snapshot).ok());
    service.send(&Request::Release, None);
    if let Some(copy) = copy {
        provider.add_copy(FileArea::default(), copy.inode()?, 0);
    }
    Ok(provider.serve()?.1)
}

/// Returns the snapshot, positioned at its start.
pub(crate) fn receive(conn: &TcpStream) -> Result<Option<File>, Error> {
    let received = receiver::receive(conn, Ipv4Addr::UNSPECIFIED, &mut None, &poll::wait)?.pop();
    Ok(received.and_then(|it| it.1.file().ok()))
}

fn find(service: &mut Service, name: &HomeFile, snapshot: &impl Snapshot) -> Option<Backing> {
    let shared = service.ask(&Request::Get(name.clone()))?.1?;
    let mut file = File::open(own_path(&shared)).ok()?;
    snapshot
        .resembles(&mut file)
        .then(|| Backing::of(file).ok())?
}

fn create(service: &mut Service, name: HomeFile, snapshot: &impl Snapshot) -> io::Result<Backing> {
    /// The copy is optional, and must leave most of the free memory to others.
    const HEADROOM: u64 = 4;
    let Some((Reply::Granted, _)) = service.ask(&Request::Fits(HEADROOM * snapshot.size())) else {
        return Err(io::ErrorKind::OutOfMemory.into());
    };
    let mut file = Backing::new()?.file()?;
    snapshot.write(&mut file)?;
    // Receivers' copies have whole pages, and may be offered again.
    file.set_len(file.metadata()?.len().next_multiple_of(PAGE))?;
    let (copy, mut hasher) = (Backing::of(file.try_clone()?)?, blake3::Hasher::new());
    copy.close()?;
    content::read_chunks(&file, copy.size(), |chunk| {
        hasher.update(chunk);
        service.renew();
        Ok(())
    })?;
    let content = Content {
        file: name,
        kind: Kind::Data,
        len: copy.size(),
        digest: hasher.finalize().into(),
    };
    service.insert(content, &file);
    Ok(copy)
}
