//! Emulates reads of the procfs files that describe the guest itself.
//!
//! As in the kernel, a sequential read continues in the previous snapshot, even after a migration,
//! and any other read takes a new one.

mod text;

use std::collections::BTreeMap;
use std::io;

use super::open_args;
use crate::guest::cputime::CpuAccount;
use crate::guest::host::Syscall;
use crate::guest::mm::FileMaps;
use crate::guest::task::{Action, Current, FdKind, Task};
use crate::image::OwnFile;
use crate::sys::abi::{self, EFAULT};
use crate::sys::ids::Fd;
use crate::sys::own_files::{self, File};
use crate::sys::own_text;
use crate::syscall::{self, GuestMemory};

const O_PATH: u64 = 0o1000_0000;
const PATH_MAX: usize = 4096;
const NEEDS_HOME: &str = "inspects its own memory through /proc";

/// An open file description.
struct ProcFile {
    file: File,
    /// The path at home.
    path: String,
    /// Meaningful only while one fd has the file exclusively.
    offset: Option<u64>,
    snapshot: Vec<u8>,
    /// Where the last read ended.
    end: u64,
    /// The offset at home refers to the real file rather than the snapshot.
    is_translated: bool,
}

impl ProcFile {
    fn new(path: String, file: File) -> ProcFile {
        ProcFile {
            file,
            path,
            offset: Some(0),
            snapshot: Vec::new(),
            end: 0,
            is_translated: false,
        }
    }

    fn is_partly_read(&self) -> bool {
        (1..self.snapshot.len() as u64).contains(&self.end)
    }
}

struct Read {
    buffers: Vec<(u64, u64)>,
    offset: Option<u64>,
}

impl Read {
    /// Empty and invalid reads are left to the home kernel.
    fn parse(call: &Syscall, memory: &dyn GuestMemory) -> Option<Read> {
        let [_, address, len, offset, _, flags] = call.args;
        let buffers = match call.nr {
            abi::SYS_READ | abi::SYS_PREAD64 => vec![(address, len)],
            abi::SYS_READV | abi::SYS_PREADV | abi::SYS_PREADV2 => {
                syscall::segments(memory, address, len)?
            }
            _ => return None,
        };
        let offset = match call.nr {
            abi::SYS_READ | abi::SYS_READV => None,
            abi::SYS_PREADV2 if flags != 0 => return None,
            abi::SYS_PREADV2 if offset as i64 == -1 => None,
            _ if (offset as i64) < 0 => return None,
            _ => Some(offset),
        };
        let longest = buffers.iter().map(|(_, len)| *len).max()?;
        (longest as i64 > 0).then_some(Read { buffers, offset })
    }

    /// Returns the byte count, or `None` if the first buffer is bad.
    fn store(&self, mut data: &[u8], memory: &dyn GuestMemory) -> Option<u64> {
        let mut count = 0;
        for &(address, len) in &self.buffers {
            let (part, rest) = data.split_at(data.len().min(len as usize));
            if memory.write(address, part).is_err() {
                return (count > 0).then_some(count);
            }
            count += part.len() as u64;
            data = rest;
        }
        Some(count)
    }
}

#[derive(Default)]
pub struct ProcFiles {
    /// By the ID in [`FdKind::Procfs`].
    files: BTreeMap<u64, ProcFile>,
    /// A file offset that has not been set at home yet.
    dirty_offset: Option<(Fd, u64)>,
}

impl ProcFiles {
    pub(super) fn restore(task: &mut Task) -> ProcFiles {
        let mut files = ProcFiles::default();
        for saved in std::mem::take(&mut task.image_mut().seat.looks) {
            if let Some(file) = File::of(&saved.path, task.home().pid) {
                let file = ProcFile {
                    snapshot: saved.text,
                    end: saved.read,
                    offset: None,
                    ..ProcFile::new(saved.path, file)
                };
                files.add(task, Fd(saved.fd), file);
            }
        }
        files
    }

    pub fn capture(&mut self, task: &Task) -> Vec<OwnFile> {
        let capture = |(fd, _)| {
            self.get(task, fd).map(|file| OwnFile {
                fd: fd.0,
                path: file.path.clone(),
                text: file.snapshot.clone(),
                read: file.end,
            })
        };
        task.fds().local().filter_map(capture).collect()
    }

    fn add(&mut self, task: &mut Task, fd: Fd, file: ProcFile) {
        self.files
            .retain(|id, _| task.fds().local().any(|(_, it)| it.procfs() == Some(*id)));
        let id = self.files.last_key_value().map_or(0, |(id, _)| id + 1);
        self.files.insert(id, file);
        task.fds_mut().set_kind(fd, FdKind::Procfs(id));
    }

    fn get(&mut self, task: &Task, fd: Fd) -> Option<&mut ProcFile> {
        self.files.get_mut(&task.fds().get(fd).procfs()?)
    }

    /// Whether a syscall reads more of a snapshot. It is served even if the guest is about to
    /// migrate.
    pub fn continues_read(&mut self, task: &Task, call: &Syscall) -> bool {
        call.nr == abi::SYS_READ
            && self
                .get(task, call.fd())
                .is_some_and(|file| file.is_partly_read())
    }

    pub fn takes_snapshot(&mut self, current: &Current, call: &Syscall) -> bool {
        self.get(current, call.fd()).is_some()
            && !self.continues_read(current, call)
            && Read::parse(call, &current.memory()).is_some()
    }

    pub(super) fn on_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        id: u64,
        maps: &FileMaps,
        cpu: &mut CpuAccount,
    ) -> io::Result<Option<Action>> {
        if matches!(call.nr, abi::SYS_SENDFILE | abi::SYS_SPLICE) {
            return Ok(Some(Action::GoHome(NEEDS_HOME)));
        }
        let (fd, memory) = (call.fd(), current.memory());
        let (Some(read), Some(file)) = (Read::parse(call, &memory), self.files.get_mut(&id)) else {
            return Ok(None);
        };
        let is_exclusive = current.fds().get(fd).is_exclusive;
        let start = match read.offset.or(file.offset.filter(|_| is_exclusive)) {
            Some(offset) => offset,
            None => match current.try_home(abi::SYS_LSEEK, [fd.arg(), 0, abi::SEEK_CUR])? {
                errno @ ..0 => return Ok(Some(Action::Reply(errno))),
                offset => offset as u64,
            },
        };
        let snapshot = match start > 0 && start == file.end {
            true => file.snapshot.clone(),
            false => match text::generate(current, fd, file, maps, cpu)? {
                Ok(snapshot) => snapshot,
                Err(errno) => return Ok(Some(Action::Reply(errno))),
            },
        };
        let Some(count) = read.store(snapshot.get(start as usize..).unwrap_or_default(), &memory)
        else {
            return Ok(Some(Action::error(EFAULT)));
        };
        (file.snapshot, file.end) = (snapshot, start + count);
        let has_more = file.is_partly_read();
        if read.offset.is_none() && is_exclusive {
            (file.offset, self.dirty_offset) = (Some(file.end), Some((fd, file.end)));
        } else if read.offset.is_none() {
            // Another reader may get a longer text, and must still see the end of the file.
            let base = if count > 0 && !has_more {
                own_text::behind(start)
            } else {
                start
            };
            self.dirty_offset = Some((fd, base + count));
            self.flush_offset(current)?;
        }
        current.collect_signals()?;
        if has_more {
            current.thread_mut().begin_grace_period();
        }
        Ok(Some(Action::Reply(count as i64)))
    }

    /// Sets the offsets at home to the matching lines of the real files, or back after a failed
    /// return.
    pub fn translate_offsets(&mut self, current: &mut Current, to_home: bool) -> io::Result<()> {
        for (fd, _) in Vec::from_iter(current.fds().local()) {
            let is_due = |file: &&mut ProcFile| {
                file.end > 0 && !file.snapshot.is_empty() && file.is_translated != to_home
            };
            let Some(file) = self.get(current, fd).filter(is_due) else {
                continue;
            };
            let mut offset = file.end;
            if to_home {
                if current.try_home(abi::SYS_LSEEK, [fd.arg(), 0, abi::SEEK_CUR])? != offset as i64
                {
                    continue;
                }
                let real = current.deputy().read_all(fd.0)?.unwrap_or_default();
                offset = own_text::same_place(&file.snapshot, offset, &real);
            }
            current.try_home(abi::SYS_LSEEK, [fd.arg(), offset, abi::SEEK_SET])?;
            file.is_translated = to_home;
        }
        current.collect_signals()
    }

    pub(super) fn flush_offset(&mut self, current: &mut Current) -> io::Result<()> {
        let Some((fd, offset)) = self.dirty_offset.take() else {
            return Ok(());
        };
        current.try_home(abi::SYS_LSEEK, [fd.arg(), offset, abi::SEEK_SET])?;
        current.collect_signals()
    }

    pub(super) fn before_syscall(
        &mut self,
        current: &mut Current,
        call: &Syscall,
    ) -> io::Result<()> {
        let Some((fd, _)) = self.dirty_offset else {
            return Ok(());
        };
        match call.nr {
            abi::SYS_READ if call.fd() == fd => {}
            abi::SYS_CLOSE if call.fd() == fd => self.dirty_offset = None,
            _ => {
                if let Some(file) = self.get(current, fd) {
                    // The syscall may move it.
                    file.offset = None;
                }
                self.flush_offset(current)?;
            }
        }
        Ok(())
    }

    /// Starts to emulate a newly opened file, or sends the guest home for one that cannot be
    /// emulated.
    pub(super) fn on_open(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        fd: Fd,
    ) -> io::Result<Option<Action>> {
        let Some((path, flags)) = open_args(current, call) else {
            return Ok(None);
        };
        let Ok(path) = current.memory().read_cstr(path, PATH_MAX) else {
            return Ok(None);
        };
        let reopens =
            own_files::descriptor_in(&path).is_some_and(|fd| self.get(current, Fd(fd)).is_some());
        let path = String::from_utf8_lossy(path.strip_suffix(&[0]).unwrap_or(&path));
        if flags & O_PATH != 0
            || !(reopens || File::named(&path).is_some() || own_files::is_named_for_home(&path))
        {
            return Ok(None);
        }
        let pid = current.home().pid;
        if let Some(file) = File::of(&path, pid) {
            // Another thread may read it.
            let thread = format!("/proc/{pid}/task/{}/", current.thread().home_tid());
            self.add(
                current,
                fd,
                ProcFile::new(path.replace("/proc/thread-self/", &thread), file),
            );
            return Ok(None);
        }
        if path.starts_with("/proc/") && !reopens {
            return Ok(None);
        }
        // A relative path or a link, which only home can resolve.
        let path = current.deputy().file_behind(fd.0)?;
        current.collect_signals()?;
        if let Some(file) = File::of(&path, pid) {
            self.add(current, fd, ProcFile::new(path.clone(), file));
        }
        Ok(own_files::is_for_home(&path, pid)
            .then_some(Action::ReplyAndGoHome(fd.0.into(), NEEDS_HOME)))
    }
}
