//! Emulates reads of the procfs files that describe the guest itself.
//!
//! As in the kernel, a sequential read continues in the previous snapshot, even after a migration,
//! and any other read takes a new one.

mod text;

use std::io;

use super::file::{Backing, Context, FileOp, FileType, OpenFile, OpenFiles};
use super::file::{Read, Source, State, Validity};
use super::open_args;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, FdKind, Task};
use crate::image::OwnFile;
use crate::sys::abi::{self, EFAULT};
use crate::sys::ids::Fd;
use crate::sys::own_files::{self, File};
use crate::sys::own_text;
use crate::syscall::{GuestMemory, nr};

const O_PATH: u64 = 0o1000_0000;
const PATH_MAX: usize = 4096;
pub(super) const NEEDS_HOME: &str = "inspects its own memory through /proc";

pub(crate) struct ProcFile {
    file: File,
    /// The path at home.
    path: String,
    snapshot: Vec<u8>,
    /// Where the last read ended.
    end: u64,
    /// Nothing but the host can have moved the offset since it was last known.
    is_tracked: bool,
    /// The offset at home may be [`ProcFile::end_at_home`] instead of `end`.
    is_behind: bool,
    /// The offset at home refers to the real file rather than the snapshot.
    is_translated: bool,
}

impl ProcFile {
    fn new(path: String, file: File) -> ProcFile {
        ProcFile {
            file,
            path,
            snapshot: Vec::new(),
            end: 0,
            is_tracked: true,
            is_behind: false,
            is_translated: false,
        }
    }

    fn is_partly_read(&self) -> bool {
        (1..self.snapshot.len() as u64).contains(&self.end)
    }

    /// Whether the file at home has other contents.
    fn differs_at_home(&self) -> bool {
        !matches!(self.file, File::Cmdline | File::Environ)
    }

    /// The offset at home after the last read. Another reader may get a longer text, and must still see
    /// the end of the file.
    fn end_at_home(&self) -> u64 {
        match self.end > 0 && self.end == self.snapshot.len() as u64 && self.differs_at_home() {
            true => own_text::behind(self.end),
            false => self.end,
        }
    }

    /// Sets the offset at home, at once if others may use it.
    fn move_to(&mut self, state: &mut State, cx: &mut Context, offset: u64) -> io::Result<()> {
        self.is_behind = offset != self.end;
        state.offset = None;
        state.set_offset(cx, offset)?;
        state.offset = Some(self.end);
        match self.is_tracked {
            true => Ok(()),
            false => cx.current.deputy().make_later(),
        }
    }
}

impl Source for ProcFile {
    /// Finds the program's offset. Before the program leaves the end of the text, home gets that offset.
    fn prepare(&mut self, state: &mut State, cx: &mut Context, op: &FileOp) -> io::Result<()> {
        if matches!(op, FileOp::Read(read) if read.offset.is_some()) && !self.is_behind {
            return Ok(());
        }
        let is_alone = cx.current.fds().get(cx.fd).is_exclusive && cx.current.is_single_threaded();
        let was_tracked = std::mem::replace(&mut self.is_tracked, is_alone);
        if !was_tracked || !is_alone || state.offset.is_none() {
            let args = [cx.fd.arg(), 0, abi::SEEK_CUR];
            let offset = cx.current.try_home(abi::SYS_LSEEK, args)?.try_into().ok();
            self.is_behind &= offset == Some(self.end_at_home()) && offset != Some(self.end);
            state.offset = if self.is_behind {
                Some(self.end)
            } else {
                offset
            };
        }
        let target = match *op {
            FileOp::Seek { offset, whence } => state.seek_target(offset, whence),
            FileOp::Read(Read { offset, .. }) => offset.or(state.offset),
            _ => state.offset,
        };
        match self.is_behind && target != Some(self.end) {
            true => self.move_to(state, cx, self.end),
            false => Ok(()),
        }
    }

    fn read(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        read: &Read,
    ) -> io::Result<Option<i64>> {
        let Some(start) = read.offset.or(state.offset) else {
            return Ok(None);
        };
        let snapshot = match start > 0 && start == self.end {
            true => self.snapshot.clone(),
            false => match text::generate(cx.current, cx.fd, self, cx.maps, cx.cpu)? {
                Ok(snapshot) => snapshot,
                Err(errno) => return Ok(Some(errno)),
            },
        };
        let rest = snapshot.get(start as usize..).unwrap_or_default();
        let data = &rest[..rest.len().min(read.len as usize)];
        let count = read.store(&cx.current.memory(), 0, data) as u64;
        if count == 0 && !data.is_empty() {
            return Ok(Some(-i64::from(EFAULT)));
        }
        (self.snapshot, self.end) = (snapshot, start + count);
        if read.offset.is_none() {
            self.move_to(state, cx, self.end_at_home())?;
        }
        if self.is_partly_read() || self.is_behind && count > 0 {
            cx.current.thread_mut().begin_grace_period();
        }
        Ok(Some(count as i64))
    }
}

/// The open files, as far as they are emulated.
pub struct ProcFiles<'a>(pub(super) &'a mut OpenFiles);

impl ProcFiles<'_> {
    pub(super) fn restore(&mut self, task: &mut Task) {
        for saved in std::mem::take(&mut task.image_mut().seat.looks) {
            if let Some(file) = File::of(&saved.path, task.home().pid) {
                let file = ProcFile {
                    snapshot: saved.text,
                    end: saved.read,
                    is_tracked: false,
                    is_behind: true,
                    ..ProcFile::new(saved.path, file)
                };
                self.add(task, Fd(saved.fd), file);
            }
        }
    }

    /// Makes restored fds share their state if they share an open file description at home.
    pub(crate) fn join_duplicates(&mut self, current: &mut Current) -> io::Result<()> {
        const KCMP_FILE: u64 = 0;
        let pid = current.home().pid as u64;
        let mut distinct: Vec<OwnFile> = Vec::new();
        'files: for file in self.capture(current) {
            for other in distinct.iter().filter(|it| it.path == file.path) {
                let args = [pid, pid, KCMP_FILE, Fd(other.fd).arg(), Fd(file.fd).arg()];
                if current.try_home(nr::KCMP, args)? == 0
                    && let Some(id) = current.fds().get(Fd(other.fd)).procfs()
                {
                    current.fds_mut().get_mut(Fd(file.fd)).file = Some(id);
                    current.fds_mut().set_kind(Fd(file.fd), FdKind::Procfs(id));
                    continue 'files;
                }
            }
            distinct.push(file);
        }
        Ok(())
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

    fn add(&mut self, task: &mut Task, fd: Fd, source: ProcFile) {
        task.fds_mut().get_mut(fd).is_exclusive = source.is_tracked;
        let mut file = OpenFile::new(FileType::Generated, source);
        file.state.renew(Validity::Always, Some(0), None);
        let id = self.0.insert(task, fd, file);
        task.fds_mut().set_kind(fd, FdKind::Procfs(id));
    }

    fn get(&mut self, task: &Task, fd: Fd) -> Option<&mut ProcFile> {
        match &mut self.0.get(task, fd)?.backing {
            Backing::Procfs(file) => Some(file),
            _ => None,
        }
    }

    /// Whether a syscall reads more of a snapshot, or seeks back into it, as a shell does after each line.
    /// It is served even if the guest is about to migrate.
    pub fn continues_read(&mut self, task: &Task, call: &Syscall) -> bool {
        let seeks_back = call.args[2] == abi::SEEK_CUR && (call.args[1] as i64) < 0;
        self.get(task, call.fd()).is_some_and(|file| match call.nr {
            abi::SYS_READ => file.is_partly_read(),
            abi::SYS_LSEEK => file.is_behind && seeks_back,
            _ => false,
        })
    }

    pub fn takes_snapshot(&mut self, current: &Current, call: &Syscall) -> bool {
        let op = || FileOp::decode(call, &current.memory());
        self.get(current, call.fd()).is_some()
            && !self.continues_read(current, call)
            && matches!(op(), Some((_, FileOp::Read(_))))
    }

    /// Sets the offsets at home to the matching lines of the real files, or back after a failed
    /// return.
    pub fn translate_offsets(&mut self, current: &mut Current, to_home: bool) -> io::Result<()> {
        for (fd, _) in Vec::from_iter(current.fds().local()) {
            let is_due = |file: &&mut ProcFile| {
                let has_offset = file.end > 0 && !file.snapshot.is_empty();
                has_offset && file.differs_at_home() && file.is_translated != to_home
            };
            let Some(file) = self.get(current, fd).filter(is_due) else {
                continue;
            };
            let mut offset = file.end;
            if !to_home && file.is_behind {
                offset = file.end_at_home();
            } else if to_home {
                let found = current.try_home(abi::SYS_LSEEK, [fd.arg(), 0, abi::SEEK_CUR])? as u64;
                if found != offset && !(file.is_behind && found == file.end_at_home()) {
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
