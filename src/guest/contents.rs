//! Contents of programs and libraries that a guest maps. They come from home once for all guests of a user at this node: those of one host have
//! them by its machine, others by mosd.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Mutex;

use crate::guest::desk::Desk;
use crate::guest::mutex::lock;
use crate::guest::process::Guest;
use crate::image::calls::Calls;
use crate::image::shelved::{self, BUILT, LEAST};
use crate::migrate::deputy::Deputy;
use crate::migrate::deputy::listed::Given;
use crate::sys::backing::Backing;
use crate::sys::{abi, mount_id, openers};
use crate::wire::control::HomeFile;

/// The node's shelf, to the host of a process that arrives.
impl shelved::Shelf for &Mutex<Desk> {
    fn find(&mut self, file: &HomeFile) -> (Option<File>, bool) {
        let mut desk = lock(self);
        (desk.contents(file), desk.is_popular(file))
    }

    fn keep(&mut self, file: &HomeFile, contents: &Backing) {
        lock(self).keep(file, contents.as_raw_fd());
    }
}

/// Completes the cache key of the file that the deputy has open as `fd`, as the home node does.
pub(super) fn cache_key(deputy: &mut Deputy, fd: u64, mut file: HomeFile) -> io::Result<HomeFile> {
    if !shelved::is_ambiguous(&file) {
        return Ok(file);
    }
    let statx = |path: &'static std::ffi::CStr| {
        let [fd, flags, mask, none] =
            [fd, abi::AT_EMPTY_PATH, mount_id::MASK.into(), 0].map(Given::Word);
        let path = Given::Text(path.to_bytes_with_nul());
        let status = Given::Room(mount_id::STATX_LEN);
        (abi::SYS_STATX, [fd, path, flags, mask, status, none])
    };
    if let [(0, status), (0, boot)] = &deputy.list(&[c"", mount_id::BOOT_MARKER].map(statx))?[..] {
        file.changed[1] = mount_id::from_statx(status, boot).unwrap_or(0);
    }
    Ok(file)
}

impl Guest {
    /// The contents of a file that this node has, if they reach as far as `end`.
    pub fn from_shelf(&mut self, file: &HomeFile, end: u64) -> io::Result<Option<Backing>> {
        let found = match self.machine.shelf.find(file) {
            Some(found) => found.try_clone()?,
            None if file.size < LEAST => return Ok(None),
            None => match self.desk().contents(file) {
                Some(found) => {
                    self.machine.shelf.add(file, found.try_clone()?);
                    found
                }
                None => return Ok(None),
            },
        };
        let backing = Backing::of(found)?;
        Ok(Some(backing).filter(|backing| backing.reaches(end)))
    }

    /// Whether all of a large file is to come now, and be kept. Home has it open as `fd`, and has mapped its beginning `at` this address.
    pub fn is_for_shelf(
        &mut self,
        t: usize,
        (fd, file): (u64, &HomeFile),
        at: u64,
    ) -> io::Result<bool> {
        if !self.desk().is_popular(file) {
            return Ok(false);
        }
        let beginning = self.threads[t].deputy.read_memory(at, abi::PAGE)?;
        Ok(shelved::is_built(&beginning) || self.is_of_system(t, fd)?)
    }

    /// Locales, messages and the like, which most programs map when they begin.
    fn is_of_system(&mut self, t: usize, fd: u64) -> io::Result<bool> {
        let path = self.threads[t].deputy.file_behind(fd as i32)?;
        Ok(openers::is_of_system(Path::new(&path)))
    }

    /// Keeps what has been had of a file from its beginning on, if that can be relied on. Home has it open as `fd`.
    pub fn to_shelf(
        &mut self,
        t: usize,
        (fd, file): (u64, &HomeFile),
        backing: &Backing,
    ) -> io::Result<()> {
        let is_built = BUILT.iter().any(|mark| backing.begins_with(mark));
        if !(is_built || self.is_of_system(t, fd)?) || !self.is_past(t, file)? {
            return Ok(());
        }
        backing.close()?;
        let contents = backing.file()?;
        let fd = contents.as_raw_fd();
        if self.machine.shelf.add(file, contents) && file.size >= LEAST {
            self.desk().keep(file, fd);
        }
        Ok(())
    }

    /// Whether home's clock has gone on since the file was changed.
    fn is_past(&mut self, t: usize, file: &HomeFile) -> io::Result<bool> {
        const REALTIME: u64 = 0;
        let args = [REALTIME, 0, 0, 0, 0, 0];
        let deputy = &mut self.threads[t].deputy;
        let (result, now) = deputy.call_out(abi::SYS_CLOCK_GETTIME, args, 1, 16)?;
        let seconds = now
            .first_chunk()
            .map_or(0, |word| u64::from_le_bytes(*word));
        Ok(result == 0 && shelved::is_past(file, seconds))
    }
}
