//! Open file descriptions. An fd leads to one [`OpenFile`], whose [`State`] has the offset, flags and status,
//! and whose [`Backing`] supplies the contents.
//!
//! To add a kind of file, implement [`Source`] and add a row to the table of backings. A backing
//! may decline any operation, which home then executes after the queue.

mod op;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

pub(crate) use self::op::{FileOp, FileType, Read};
pub(crate) use self::state::{State, Validity};
use super::cache::{Contents, FileCache, Listing, ManifestFile, NewPipe};
use super::outputs::{OutputFile, Outputs};
use super::proc_files::ProcFile;
use crate::guest::cputime::CpuAccount;
use crate::guest::host::Syscall;
use crate::guest::mm::{CachedStat, FileMaps};
use crate::guest::task::{Current, Stamp, Task};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

macro_rules! backings {
    ($($(#[$doc:meta])* $name:ident($source:ty),)*) => {
        pub(crate) enum Backing {
            $($(#[$doc])* $name(Box<$source>),)*
        }

        impl Backing {
            fn source(&mut self) -> &mut dyn Source {
                match self {$(Backing::$name(it) => &mut **it,)*}
            }
        }

        $(impl From<$source> for Backing {
            fn from(source: $source) -> Backing {
                Backing::$name(Box::new(source))
            }
        })*
    };
}

backings! {
    /// A file at home, of which the host may have a window. Any other backing gives way to this one when
    /// it declines a read.
    Home(Contents),
    /// A directory at home, with the entries that came with its open.
    Directory(Listing),
    /// A file or directory of installed software.
    Manifest(ManifestFile),
    /// A file whose writes are deferred.
    Output(OutputFile),
    /// A pipe that home has created ahead.
    Pipe(NewPipe),
    /// A procfs file that describes the guest.
    Procfs(ProcFile),
}

/// What a backing may use while it serves a syscall on `fd`.
pub(crate) struct Context<'a, 'task> {
    pub fd: Fd,
    pub current: &'a mut Current<'task>,
    pub cache: &'a mut FileCache,
    pub outputs: &'a mut Outputs,
    pub maps: &'a FileMaps,
    pub cpu: &'a mut CpuAccount,
}

/// The behaviour of a backing. `None` or `false` declines the operation.
pub(crate) trait Source {
    /// Precedes each operation. It may bring the state up to date, or invalidate it.
    fn prepare(&mut self, _: &mut State, _: &mut Context, _: &FileOp) -> io::Result<()> {
        Ok(())
    }

    /// Also moves the file offset. Returns the result of the syscall.
    fn read(&mut self, _: &mut State, _: &mut Context, _: &Read) -> io::Result<Option<i64>> {
        Ok(None)
    }

    /// The same for `getdents64`, with the address and size of its buffer.
    fn list(&mut self, _: &mut State, _: &mut Context, _: (u64, u32)) -> io::Result<Option<i64>> {
        Ok(None)
    }

    /// Moves the known offset of a valid state. Every filesystem accepts those up to the end of the file.
    fn seek(&mut self, state: &mut State, cx: &mut Context, target: u64) -> io::Result<bool> {
        match target <= state.size {
            true => state.set_offset(cx, target).map(|()| true),
            false => Ok(false),
        }
    }

    /// Frees data that has become invalid.
    fn release(&mut self) {}
}

pub(crate) struct OpenFile {
    pub state: State,
    pub backing: Backing,
    /// The status for the next `mmap`, and [`FileCache::hits`] at that time.
    mapped: (CachedStat, u64),
}

impl Default for OpenFile {
    fn default() -> OpenFile {
        OpenFile::new(FileType::Unknown, Contents::default())
    }
}

impl OpenFile {
    pub fn new(file_type: FileType, backing: impl Into<Backing>) -> OpenFile {
        OpenFile {
            state: State {
                file_type,
                ..State::default()
            },
            backing: backing.into(),
            mapped: (None, 0),
        }
    }

    /// Returns the result of the syscall, or `None` to leave it to home.
    fn serve(&mut self, cx: &mut Context, call: &Syscall, op: &FileOp) -> io::Result<Option<i64>> {
        let (state, source) = (&mut self.state, self.backing.source());
        source.prepare(state, cx, op)?;
        Ok(match *op {
            FileOp::Read(ref read) => match source.read(state, cx, read)? {
                None if self.fall_back_to_home() => return self.serve(cx, call, op),
                result => result,
            },
            FileOp::List { buffer, len } => source.list(state, cx, (buffer, len))?,
            FileOp::SetFdFlags
            | FileOp::AdviseSequential
            | FileOp::Duplicate { .. }
            | FileOp::Close => cx.cache.defer_fd_change(cx.current, call, op)?,
            FileOp::IsTerminal => (cx.cache.is_usable(cx.current) || state.is_valid(cx))
                .then_some(-i64::from(abi::ENOTTY)),
            _ if !state.is_valid(cx) => None,
            FileOp::Stat { buffer } => (state.status.as_ref().filter(|_| !state.was_accessed))
                .and_then(|status| cx.current.memory().write(buffer, status).ok())
                .map(|()| 0),
            FileOp::Seek { offset, whence } => match state.seek_target(offset, whence) {
                Some(to) if state.offset == Some(to) || source.seek(state, cx, to)? => {
                    Some(to as i64)
                }
                _ => None,
            },
            FileOp::GetFlags => state.flags.map(|it| it as i64),
            FileOp::Map => {
                let (version, stat) = (cx.current.version(), state.stat());
                let known = self.mapped_stat(cx.cache);
                if !known.is_some_and(|(_, stamp)| stamp.is_valid(version)) {
                    *known = stat.map(|it| (it, Stamp::new(version)));
                }
                None
            }
        })
    }

    /// Returns false if home is the backing already, or does not have the contents.
    fn fall_back_to_home(&mut self) -> bool {
        let can = !matches!(self.backing, Backing::Home(_) | Backing::Procfs(_));
        if can {
            *self = OpenFile::new(self.state.file_type, Contents::of(self.state.file_type));
        }
        can
    }

    /// It is outdated by any result that the program has since taken from the batch.
    pub fn mapped_stat(&mut self, cache: &FileCache) -> &mut CachedStat {
        if self.mapped.1 != cache.hits() {
            self.mapped = (None, cache.hits());
        }
        &mut self.mapped.0
    }
}

/// By the ID in the fd table, which duplicates share.
#[derive(Default)]
pub(crate) struct OpenFiles {
    files: BTreeMap<u64, OpenFile>,
    last_id: u64,
    /// The file that has used the batch last.
    latest: u64,
    collect_at: usize,
}

impl OpenFiles {
    pub fn get(&mut self, task: &Task, fd: Fd) -> Option<&mut OpenFile> {
        self.files.get_mut(&task.fds().get(fd).open_file()?)
    }

    pub fn get_or_add(&mut self, task: &mut Task, fd: Fd) -> &mut OpenFile {
        let id = task.fds().get(fd).open_file();
        let id = id.unwrap_or_else(|| self.insert(task, fd, OpenFile::default()));
        self.files.entry(id).or_default()
    }

    /// Makes an fd lead to a new description, and returns its ID.
    pub fn insert(&mut self, task: &mut Task, fd: Fd, file: OpenFile) -> u64 {
        self.last_id += 1;
        task.fds_mut().get_mut(fd).file = Some(self.last_id);
        self.files.insert(self.last_id, file);
        self.on_use(self.last_id);
        self.last_id
    }

    /// Serves an operation on `cx.fd`. Returns the result of the syscall, or `None` to leave it to home.
    pub fn serve(
        &mut self,
        cx: &mut Context,
        call: &Syscall,
        op: &FileOp,
    ) -> io::Result<Option<i64>> {
        let file = self.get(cx.current, cx.fd);
        let file_type = file.map_or(FileType::Unknown, |it| it.state.file_type);
        if !file_type.serves(op) {
            return Ok(None);
        }
        cx.cache.on_file_op(cx.fd, file_type, op);
        let result = self.get_or_add(cx.current, cx.fd).serve(cx, call, op)?;
        match cx.current.fds().get(cx.fd).open_file() {
            Some(id) => self.on_use(id),
            None => self.collect(cx.current, cx.cache),
        }
        Ok(result)
    }

    /// A batch is used in order, so only the last file keeps its data.
    fn on_use(&mut self, id: u64) {
        let is_in_batch = |it: &OpenFile| matches!(it.state.validity, Validity::Batch(_));
        if id != self.latest
            && self.files.get(&id).is_some_and(is_in_batch)
            && let Some(previous) = self.files.get_mut(&std::mem::replace(&mut self.latest, id))
        {
            previous.backing.source().release();
        }
    }

    /// Drops closed files: at once if they may have large buffers, and otherwise in bulk.
    pub fn collect(&mut self, task: &Task, cache: &FileCache) {
        if cache.has_blocks() || self.files.len() > self.collect_at {
            let open = BTreeSet::from_iter(task.fds().open_files());
            self.files.retain(|id, _| open.contains(id));
            self.collect_at = 2 * self.files.len() + 16;
        }
    }
}
