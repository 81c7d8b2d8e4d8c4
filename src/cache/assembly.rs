//! Makes the contents of a pack from this node's own mounts of its files.

use std::io::{self, Read};
use std::path::PathBuf;

use crate::cache::content::CHUNK;
use crate::cache::mounted::{MountedFile, Status};
use crate::cache::software::MAGIC;

/// The files that are read at once, since each open waits for the file server.
const PARALLEL: usize = 8;
/// No pack has more of one file.
const MAX_PART: u64 = 2 << 20;

/// The start of a file, and its status at home.
pub(crate) struct Part {
    pub path: PathBuf,
    pub status: Status,
    pub len: u64,
}

impl Part {
    fn read(&self) -> Option<Vec<u8>> {
        let (status, len) = (self.status, self.len);
        let read = MountedFile::open(vec![self.path.clone()], move |file, local| {
            let mut data = Vec::with_capacity(len as usize);
            (Status::of(local) == status).then(|| file.take(len).read_to_end(&mut data).ok())??;
            Some(data)
        });
        read.map(|(_, data)| data)
    }
}

/// Passes the contents, of `len` bytes, to `consume`, which must verify them.
pub(super) fn read(
    parts: &[Part],
    len: u64,
    consume: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let sum = |sum: u64, it: &Part| (it.len <= MAX_PART).then(|| sum + it.len);
    if parts.iter().try_fold(MAGIC.len() as u64, sum) != Some(len) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    consume(MAGIC)?;
    for group in parts.chunks(PARALLEL) {
        let all = std::thread::scope(|scope| {
            let start =
                |it| std::thread::Builder::new().spawn_scoped(scope, move || Part::read(it));
            let threads = Vec::from_iter(group.iter().map(start));
            Option::<Vec<_>>::from_iter(threads.into_iter().map(|it| it.ok()?.join().ok()?))
        });
        let data = all.ok_or(io::ErrorKind::NotFound)?.concat();
        data.chunks(CHUNK).try_for_each(&mut *consume)?;
    }
    Ok(())
}
