//! The files that a guest maps, as files in memory of its own node: so its kernel knows what of a mapping is the file's and what the
//! process's own, and where the file ends.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use crate::image::FileArea;
use crate::image::transfer::layout::Backed;
use crate::sys::backing::Backing;

/// All of a guest: those of its first layout in the order of `areas::files`, and behind them those that later ones added. Each has
/// its descriptor's number in the guest.
#[derive(Debug, Default)]
pub struct Backings(Vec<(FileArea, Backing, RawFd)>);

/// Files of which this node has the contents ([`shelved`](crate::image::transfer::cached_files)).
pub type AtHand = [(FileArea, Backing)];

impl Backings {
    /// Empty ones, but for those that are `ready`.
    pub fn new(files: Vec<FileArea>, ready: &AtHand) -> io::Result<Backings> {
        let made = files.into_iter().map(|file| {
            let backing = backing_of(&file, ready)?;
            let inherited = backing.as_raw_fd();
            Ok((file, backing, inherited))
        });
        made.collect::<io::Result<_>>().map(Backings)
    }

    /// Which it is that stands for this file.
    pub fn of(&self, file: &FileArea) -> Option<usize> {
        self.0.iter().position(|(known, ..)| known.is_of(file))
    }

    /// One more, of which the guest has the descriptor `there`; which it is.
    pub fn add(&mut self, file: FileArea, backing: Backing, there: RawFd) -> usize {
        self.0.push((file, backing, there));
        self.0.len() - 1
    }

    /// Their descriptors, for the guest to inherit.
    pub fn descriptors(&self) -> Vec<RawFd> {
        self.0.iter().map(|(_, _, there)| *there).collect()
    }

    pub fn descriptor(&self, backed: &Backed) -> RawFd {
        self.0[backed.file].2
    }

    /// That of which an area maps a part.
    pub fn at(&mut self, backed: &Backed) -> &mut Backing {
        &mut self.0[backed.file].1
    }

    /// Whether it has had all its contents from the beginning.
    pub fn is_ready(&self, backed: &Backed) -> bool {
        self.0[backed.file].1.is_final()
    }

    /// From now on they can be mapped writable in private only. Contents of those that are `fetched` may still come.
    pub fn seal(&self, fetched: &[usize]) -> io::Result<()> {
        let all = self.0.iter().enumerate();
        let mut open = all.filter(|(_, (_, backing, _))| !backing.is_final());
        open.try_for_each(|(at, (file, backing, _))| {
            backing.seal(fetched.contains(&at) || file.is_placeholder())
        })
    }

    /// What the guest's kernel calls each (an inode), and which file it is at home.
    pub fn names(self) -> io::Result<Vec<(u64, FileArea)>> {
        let named = self
            .0
            .into_iter()
            .map(|(file, backing, _)| Ok((backing.inode()?, file)));
        named.collect()
    }
}

/// What stands for a file: its contents if they are `ready`, else nothing yet.
pub fn backing_of(file: &FileArea, ready: &AtHand) -> io::Result<Backing> {
    match ready.iter().find(|(known, _)| known.is_of(file)) {
        Some((_, contents)) => Backing::of(contents.file()?),
        None => Backing::new(),
    }
}
