//! Offers open files to another node, and sends those that it cannot get elsewhere.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::Instant;

use crate::cache::content::{self, CHUNK, Content, Digest, Kind, MIN_DATA};
use crate::cache::protocol::{MAX_FILES, Offered, ToProvider, ToReceiver};
use crate::cache::service::{Reply, Request, Service};
use crate::cache::stream::{self, Header, Squeeze};
use crate::cache::{Error, KEEPALIVE};
use crate::config::links;
use crate::image::FileArea;
use crate::image::transfer::cached_files;
use crate::sys::openers::own_path;
use crate::sys::pagemap::PAGE;
use crate::sys::{unix, writers};
use crate::wire::control::HomeFile;
use crate::wire::frame::{LIMIT, read_frame, write_frame};

/// Opens an offered file when it is to be sent.
type Opener = Box<dyn Fn() -> io::Result<Arc<File>>>;

pub(crate) struct Provider<'a> {
    conn: &'a TcpStream,
    squeeze: Option<&'a mut Squeeze>,
    service: Option<Service>,
    files: Vec<(Offered, Opener)>,
    last_keepalive: Instant,
    bytes_sent: u64,
}

impl<'a> Provider<'a> {
    pub(crate) fn new(conn: &'a TcpStream, squeeze: Option<&'a mut Squeeze>) -> Provider<'a> {
        Provider {
            conn,
            squeeze,
            service: None,
            files: Vec::new(),
            last_keepalive: Instant::now(),
            bytes_sent: 0,
        }
    }

    /// Adds a file of this node, unless it has changed or is not worth caching. A data file must
    /// have no writer for as long as the receiver uses it.
    pub(crate) fn add_file(&mut self, mapped: cached_files::Candidate, kind: Kind, opened: File) {
        if self.files.len() < MAX_FILES
            && let Some(offered) = self.describe(mapped, kind, &opened)
        {
            self.add(offered, Arc::new(opened));
        }
    }

    /// The caller must stay within `MAX_FILES`.
    pub(crate) fn add(&mut self, offered: Offered, file: Arc<File>) {
        self.add_unopened(offered, move || Ok(Arc::clone(&file)));
    }

    /// The same for a file that is opened only if the receiver asks for it.
    pub(crate) fn add_unopened(
        &mut self,
        offered: Offered,
        open: impl Fn() -> io::Result<Arc<File>> + 'static,
    ) {
        self.files.push((offered, Box::new(open)));
    }

    /// What [`Provider::add_file`] would offer.
    pub(crate) fn describe(
        &mut self,
        mapped: cached_files::Candidate,
        kind: Kind,
        opened: &File,
    ) -> Option<Offered> {
        let cached_files::Candidate { area, file, end } = mapped;
        let end = end
            .min(file.size)
            .max(content::loadable_len(opened).unwrap_or(0));
        let len = end
            .checked_next_multiple_of(PAGE)
            .unwrap_or(end)
            .min(file.size);
        let is_sparse = opened
            .metadata()
            .is_ok_and(|it| it.blocks() * 512 < len / 8);
        let is_unchanged = || {
            let path = own_path(opened);
            let key = |it| cached_files::cache_key(&path.to_string_lossy(), &it, file.home);
            opened.metadata().is_ok_and(|it| key(it) == file)
        };
        if kind == Kind::Data && (len < MIN_DATA || is_sparse) || !is_unchanged() {
            return None;
        }
        let digest = self.digest((&file, kind, len), opened, is_unchanged)?;
        let content = Content {
            file,
            kind,
            len,
            digest,
        };
        Some(Offered { area, content })
    }

    /// Adds the copy with this inode number, if it is in this node's cache and extends to `end`.
    pub(crate) fn add_copy(&mut self, area: FileArea, inode: u64, end: u64) {
        let reply = self.service().ask(&Request::Identify(inode));
        let Some((Reply::Entry(file, kind, known), Some(copy))) = reply else {
            return;
        };
        let len = copy.metadata().map_or(0, |it| it.len()).min(file.size);
        if self.files.len() < MAX_FILES
            && len >= end.min(file.size)
            && let Some(digest) = known.or_else(|| self.digest((&file, kind, len), &copy, || true))
        {
            let content = Content {
                file,
                kind,
                len,
                digest,
            };
            self.add(Offered { area, content }, Arc::new(copy));
        }
    }

    /// Returns the files that the receiver has afterwards, and the bytes sent.
    pub(crate) fn serve(mut self) -> Result<(Vec<Offered>, u64), Error> {
        let offer = Vec::from_iter(self.files.iter().map(|it| it.0.clone()));
        write_frame(&mut self.conn, &ToReceiver::Offer(offer.clone()))?;
        if offer.is_empty() {
            return Ok((offer, 0));
        }
        loop {
            match read_frame(&mut self.conn, LIMIT)? {
                ToProvider::Wait => {}
                ToProvider::Fetch(indices) => {
                    let peers = self.route(&indices)?;
                    write_frame(&mut self.conn, &ToReceiver::Peers(peers.clone()))?;
                    let mut own = indices.into_iter().zip(peers).filter(|it| it.1.is_none());
                    own.try_for_each(|(index, _)| self.send(index))?;
                }
                ToProvider::Resend(peer, indices) => {
                    let request = Request::Forget(peer, self.digests(&indices)?);
                    self.service().send(&request, None);
                    indices.into_iter().try_for_each(|index| self.send(index))?;
                }
                ToProvider::Done(has) => {
                    let received = offer.into_iter().zip(has).filter(|it| it.1);
                    return Ok((received.map(|it| it.0).collect(), self.bytes_sent));
                }
            }
        }
    }

    pub(super) fn service(&mut self) -> &mut Service {
        self.service.get_or_insert_with(Service::connect)
    }

    /// Reads the file only if no other process has computed its digest or is doing so.
    fn digest(
        &mut self,
        (file, kind, len): (&HomeFile, Kind, u64),
        opened: &File,
        is_unchanged: impl Fn() -> bool,
    ) -> Option<Digest> {
        loop {
            self.keep_alive().ok()?;
            self.service()
                .send(&Request::Digest(file.clone(), kind, len), Some(opened));
            match self.service().reply()?.0 {
                Reply::Digest(digest) => return Some(digest),
                Reply::Busy => {}
                _ => break,
            }
        }
        // Without a lease, only the change time guards a remembered digest.
        if kind == Kind::Data && opened.metadata().ok()?.uid() != unix::euid() {
            writers::write_back(opened).ok()?;
        }
        let mut hasher = blake3::Hasher::new();
        let read = content::read_chunks(opened, len, |chunk| {
            hasher.update(chunk);
            self.service().renew();
            self.keep_alive()
        });
        let digest = (read.is_ok() && is_unchanged()).then(|| hasher.finalize().into());
        self.service()
            .send(&digest.map_or(Request::Release, Request::Computed), None);
        digest
    }

    pub(super) fn keep_alive(&mut self) -> io::Result<()> {
        if self.last_keepalive.elapsed() < KEEPALIVE {
            return Ok(());
        }
        self.last_keepalive = Instant::now();
        write_frame(&mut self.conn, &ToReceiver::Wait)
    }

    /// Also validates the indices.
    fn digests(&self, indices: &[usize]) -> Result<Vec<Digest>, Error> {
        let digest = |index: &usize| Some(self.files.get(*index)?.0.content.digest);
        Option::from_iter(indices.iter().map(digest)).ok_or(Error::UnexpectedMessage)
    }

    fn route(&mut self, indices: &[usize]) -> Result<Vec<Option<Ipv4Addr>>, Error> {
        let digests = self.digests(indices)?;
        if let IpAddr::V4(node) = links::peer_node(self.conn)?
            && let Some((Reply::Peers(peers), _)) =
                self.service().ask(&Request::Route(node, digests))
        {
            return Ok(peers);
        }
        Ok(vec![None; indices.len()])
    }

    fn send(&mut self, index: usize) -> io::Result<()> {
        let Ok(file) = self.files[index].1() else {
            return write_frame(&mut self.conn, &Header::Unavailable);
        };
        let (offered, mut buffer) = (&self.files[index].0, vec![0; CHUNK]);
        for (offset, len) in content::chunks(offered.content.len) {
            let chunk = &mut buffer[..len];
            if file.read_exact_at(chunk, offset).is_err() {
                return write_frame(&mut self.conn, &Header::Unavailable);
            }
            self.bytes_sent += stream::send(&mut self.conn, chunk, self.squeeze.as_deref_mut())?;
        }
        Ok(())
    }
}
