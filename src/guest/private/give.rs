//! Home has private files again as the guest has left them.

use std::collections::HashSet;
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;

use super::borrow::PART;
use crate::guest::borrowed::Borrowed;
use crate::guest::descriptors::Lives;
use crate::guest::process::Guest;
use crate::guest::stop::alive;
use crate::image::calls::Calls;
use crate::migrate::deputy::{Deputy, checked};
use crate::sys::mem::word64;
use crate::sys::{abi, backing};

/// So many removed files may take space here.
const FEW: usize = 8;

impl Guest {
    /// Gives back all that is here. To be called when no thread of the guest can be writing.
    ///
    /// # Errors
    ///
    /// Those of home: then all is still here.
    pub fn give_back_private(&mut self, t: usize) -> io::Result<()> {
        if self.private.files.is_empty() {
            return Ok(());
        }
        alive(self.bypass.withdraw())?;
        self.forget_removed(t, true)?;
        let deputy = &mut self.threads[t].deputy;
        for file in self.private.files.values().filter(|file| file.changed) {
            write_back(deputy, file)?;
        }
        let mut back = Vec::new();
        for (fd, open) in self.descriptors.privates() {
            back.push(fd);
            let at = open.here.stream_position()?;
            deputy.call(abi::SYS_LSEEK, [fd as u64, at, abi::SEEK_SET, 0, 0, 0])?;
        }
        for fd in back {
            self.descriptors.settle(fd, Lives::Home);
        }
        let inodes: Vec<u64> = self.private.files.keys().copied().collect();
        for inode in inodes {
            self.forget(t, inode)?;
        }
        self.take_queued_signals(t)
    }

    /// A file is here no longer.
    pub(super) fn forget(&mut self, t: usize, inode: u64) -> io::Result<()> {
        let Some(file) = self.private.files.remove(&inode) else {
            return Ok(());
        };
        // The guest's kernel may still have it open.
        file.here.set_len(0)?;
        self.descriptors.hidden.remove(file.handle);
        let args = [file.handle as u64, 0, 0, 0, 0, 0];
        self.threads[t]
            .deputy
            .raw_call(abi::SYS_CLOSE, args)
            .map(drop)
    }

    /// Gives up files that are closed and have no name any more; unless it is for `all`, only now and then.
    pub(super) fn forget_removed(&mut self, t: usize, all: bool) -> io::Result<()> {
        let open: HashSet<u64> = self
            .descriptors
            .privates()
            .map(|(_, open)| open.inode)
            .collect();
        let closed = self
            .private
            .files
            .iter()
            .filter(|(inode, _)| !open.contains(inode));
        let closed: Vec<(u64, i32)> = closed.map(|(inode, file)| (*inode, file.handle)).collect();
        if !all && closed.len() < self.private.patience.max(FEW) {
            return Ok(());
        }
        let mut left = closed.len();
        for (inode, handle) in closed {
            let args = [handle as u64, 0, 0, 0, 0, 0];
            let (value, stat) = self.threads[t]
                .deputy
                .call_out(abi::SYS_FSTAT, args, 1, 144)?;
            if value == 0 && word64(&stat, 16) == 0 {
                self.forget(t, inode)?;
                left -= 1;
            }
        }
        self.private.patience = 2 * left;
        Ok(())
    }

    /// Has home take files for as long as they are.
    pub(super) fn tell_sizes(&mut self, t: usize) -> io::Result<()> {
        let deputy = &mut self.threads[t].deputy;
        let mut told = false;
        for file in self.private.files.values_mut().filter(|file| file.changed) {
            let size = file.here.metadata()?.len();
            if size != file.told {
                deputy.call(abi::SYS_FTRUNCATE, [file.handle as u64, size, 0, 0, 0, 0])?;
                // Space behind the end is given up there.
                (file.told, file.reserved, told) = (size, file.reserved.min(size), true);
            }
        }
        if told {
            self.take_queued_signals(t)?;
        }
        Ok(())
    }
}

fn write_back(deputy: &mut Deputy, file: &Borrowed) -> io::Result<()> {
    let size = file.here.metadata()?.len();
    let parts = backing::data(&file.here, 0, size)?;
    let cut = |deputy: &mut Deputy, size: u64| {
        deputy.call(abi::SYS_FTRUNCATE, [file.handle as u64, size, 0, 0, 0, 0])
    };
    if parts.iter().map(|(from, to)| to - from).sum::<u64>() < size {
        // Where nothing was written here, home may have something.
        cut(deputy, 0)?;
    }
    // What is within its length, and has space, home takes however little there is left.
    cut(deputy, size)?;
    let mut bytes = vec![0; PART as usize];
    for (mut at, end) in parts {
        while at < end {
            let part = &mut bytes[..(end - at).min(PART) as usize];
            file.here.read_exact_at(part, at)?;
            at += checked(deputy.write_part(file.handle, at, part)?)?.max(1);
        }
    }
    Ok(())
}
