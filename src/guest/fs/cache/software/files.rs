//! Files that were opened from the manifest. The deputy opens one only if it is still open at the
//! next request, or has been mapped.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::super::open_file::{FileOp, Read};
use super::super::query::STATUS_FLAGS;
use super::manifest::Node;
use crate::cache::software::{EntryKind, ServiceFd};
use crate::guest::task::{Current, FileStat, padded};
use crate::sys::abi;
use crate::sys::file_status::dirents;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

const PAST_ALL_ENTRIES: u64 = i32::MAX as u64;

pub struct LocalFile {
    pub fd: Fd,
    pub node: Arc<Node>,
    pub flags: u64,
    /// The file offset, or the position in a directory's listing.
    pub position: u64,
}

impl LocalFile {
    pub fn status(&self) -> FileStat {
        FileStat::parse(&self.node.entry.stat)
    }

    /// `None` leaves the syscall to home.
    pub fn serve(&mut self, current: &mut Current, op: FileOp) -> io::Result<Option<i64>> {
        let (memory, before) = (current.memory(), self.position);
        let mut listed_to = None;
        let result = match op {
            FileOp::Read(read) => self.read(&memory, read),
            FileOp::List { buffer, len } => {
                self.list(&memory, buffer, len as usize, &mut listed_to)
            }
            FileOp::Stat { buffer, path } => {
                let is_stored = path.is_none_or(|it| memory.read_cstr(it, 1).is_ok())
                    && memory.write(buffer, &self.node.entry.stat).is_ok();
                is_stored.then_some(0)
            }
            FileOp::Seek { offset, whence } => self.seek(offset, whence),
            FileOp::GetFlags => Some((self.flags & STATUS_FLAGS | abi::O_LARGEFILE) as i64),
            FileOp::IsTerminal => Some(-i64::from(abi::ENOTTY)),
            FileOp::Defer | FileOp::Duplicate { .. } | FileOp::Close => None,
        };
        if self.position != before {
            let offset = listed_to.unwrap_or(self.position);
            let args = padded([self.fd.arg(), offset, abi::SEEK_SET]);
            current.deputy().call_later(abi::SYS_LSEEK, args)?;
        }
        Ok(result)
    }

    fn read(&mut self, memory: &dyn GuestMemory, read: Read) -> Option<i64> {
        let EntryKind::File(Some(head)) = self.node.entry.kind else {
            return None;
        };
        let start = read.offset.unwrap_or(self.position);
        let len = read.len.min(self.status().size.saturating_sub(start));
        // The deputy could open a newer file for the rest.
        if head.fd == ServiceFd::NONE && len > 0 && len < head.len {
            return None;
        }
        if len > 0 {
            let mut data = (start + len <= head.len).then(|| vec![0; len as usize])?;
            let (contents, offset) = (
                self.node.contents.as_ref()?,
                head.offset.checked_add(start)?,
            );
            contents.read_exact_at(&mut data, offset).ok()?;
            memory.write(read.buffer, &data).ok()?;
        }
        if read.offset.is_none() {
            self.position += len;
        }
        Some(len as i64)
    }

    /// Sets `offset` to the file offset after the last entry.
    fn list(
        &mut self,
        memory: &dyn GuestMemory,
        buffer: u64,
        room: usize,
        offset: &mut Option<u64>,
    ) -> Option<i64> {
        let EntryKind::Listing(_, bytes) = &self.node.entry.kind else {
            return None;
        };
        let (rest, mut len) = (&bytes[self.position as usize..], 0);
        if rest.is_empty() {
            return Some(0);
        }
        for entry in dirents(&rest[..rest.len().min(room)]) {
            len += entry.len;
            *offset = Some(entry.next_offset);
        }
        // Offsets that count entries, as on overlayfs, shift when the directory changes.
        if dirents(bytes).zip(1..).all(|(it, n)| it.next_offset == n) {
            *offset = Some((len == bytes.len()).then_some(PAST_ALL_ENTRIES)?);
        }
        (len > 0 && memory.write(buffer, &rest[..len]).is_ok()).then(|| {
            self.position += len as u64;
            len as i64
        })
    }

    /// Every filesystem accepts offsets up to the end of the file.
    fn seek(&mut self, offset: i64, whence: u64) -> Option<i64> {
        let size = self.status().size;
        let base = match whence {
            abi::SEEK_SET => 0,
            abi::SEEK_CUR => self.position,
            _ if whence == libc::SEEK_END as u64 => size,
            _ => return None,
        };
        self.position = base.checked_add_signed(offset).filter(|it| *it <= size)?;
        Some(self.position as i64)
    }
}
