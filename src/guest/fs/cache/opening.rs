//! Opens a file or directory for reading, and fetches its status and start in the same request.
//!
//! Home performs every open when the program asks for it, and thus decides on permission.

use std::io;

use super::head::AskedHead;
use super::open_file::{FileType, Head, View};
use super::query::{Answer, Asked, CWD, Kind, Query, read_path};
use super::{FileCache, blocks, new_script};
use crate::config::Optimization;
use crate::guest::fs::deferred::record_success;
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, FileStat, Medium, Stamp, padded};
use crate::migrate::deputy::script::{Arg, Results, Script, Step};
use crate::sys::abi::{self, EBADF, EFAULT, ENOENT};
use crate::sys::filesystems::PROCFS;
use crate::sys::ids::Fd;
use crate::sys::mem::word64;
use crate::syscall::PAST_WARDEN;

/// The flags that `F_GETFL` reports, and all that a batched open may have.
const STATUS_FLAGS: u64 = abi::O_LARGEFILE | abi::O_NONBLOCK | abi::O_NOFOLLOW | abi::O_DIRECTORY;
const PLAIN_FLAGS: u64 = STATUS_FLAGS | abi::O_CLOEXEC | abi::O_NOCTTY;
/// The buffer size of glibc's `readdir`.
const LISTING_LEN: u64 = 32 << 10;

pub struct Open {
    /// The `stat` that resolves the path in the same way.
    pub lookup: Query,
    pub flags: u64,
}

/// The syscalls that follow the open and its `fstat`.
enum Contents {
    File(Box<AskedHead>),
    /// fts(3) repeats the lookup and asks for the filesystem type before it reads.
    Directory {
        lookup: Asked,
        statfs: Asked,
        list: Option<[Step; 2]>,
    },
}

impl Open {
    /// Accepts opens that do not create the file.
    pub fn decode(current: &Current, call: &Syscall) -> Option<Open> {
        let (fd, path, flags) = match (call.nr, call.args) {
            (abi::SYS_OPEN, [path, flags, ..]) => (CWD, path, flags),
            (abi::SYS_OPENAT, [_, path, flags, ..]) => (call.fd(), path, flags),
            _ => return None,
        };
        if flags & (abi::O_CREAT | abi::O_TMPFILE) != 0 {
            return None;
        }
        let mut lookup = Query::new(Kind::Stat, fd, read_path(&current.memory(), path)?);
        if flags & abi::O_NOFOLLOW != 0 {
            lookup.flags = abi::AT_SYMLINK_NOFOLLOW as u16;
        }
        Some(Open { lookup, flags })
    }

    pub fn is_plain(&self) -> bool {
        self.flags & !PLAIN_FLAGS == 0
            && ![b"/dev/", b"/sys/"]
                .iter()
                .any(|it| self.lookup.path.starts_with(*it))
    }

    /// FIFOs, devices and generated files have no blocks. They may block or need emulation, so the
    /// script does not open them. Also returns the `stat` that decides this.
    fn ask(&self, script: &mut Script) -> (Step, Option<Asked>) {
        let [fd, flags] = [self.lookup.fd.arg(), self.flags | PAST_WARDEN].map(Arg::Word);
        let args = [fd, script.input(&self.lookup.path), flags];
        script.commit();
        if self.flags & abi::O_DIRECTORY != 0 {
            return (script.call(abi::SYS_OPENAT, &args), None);
        }
        let guard = self.lookup.ask(script);
        (
            script.call_if(guard.output + FileStat::BLOCKS, 1, abi::SYS_OPENAT, &args),
            Some(guard),
        )
    }
}

impl FileCache {
    pub(super) fn open(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        open: &Open,
    ) -> io::Result<Option<Action>> {
        self.prepare(current);
        let mut script = new_script(current);
        let (opened, guard) = open.ask(&mut script);
        let stat = Asked::fstat(&mut script, Arg::Result(opened));
        let contents = match guard {
            Some(_) => {
                let head = self.ask_head(current, &mut script, open, Arg::Result(opened), stat);
                Contents::File(Box::new(head))
            }
            None => ask_directory(&mut script, open, Arg::Result(opened)),
        };
        let probes = (guard.is_none() && self.duplicates_directories && self.free_fds.is_none())
            .then(|| {
                Vec::from_iter((0..u32::BITS).map(|fd| {
                    script.call(abi::SYS_FCNTL, &[fd.into(), abi::F_GETFD].map(Arg::Word))
                }))
            });
        let (predicted, anchor) = self.predictor.predict(&open.lookup, true);
        let asked = Vec::from_iter(predicted.iter().map(|query| query.ask(&mut script)));
        let results = self.request(current, script, None)?;
        if let Some(probes) = probes {
            let is_free = |probe: &Step| u32::from(results.value(*probe) == -i64::from(EBADF));
            self.free_fds = Some(
                probes
                    .iter()
                    .rfold(0, |free, probe| free << 1 | is_free(probe)),
            );
        }
        let (value, guard) = (
            results.value(opened),
            guard.and_then(|it| it.answer(&results)),
        );
        let action = if value >= 0 {
            record_success(current, call, value);
            let fd = Fd(value as i32);
            if let Contents::Directory { list: Some(_), .. } = contents {
                // Seeking in a directory that changes can lose entries, so `list` cancels this
                // if the program takes the listing.
                current
                    .deputy()
                    .call_later(abi::SYS_LSEEK, padded([fd.arg()]))?;
            }
            self.mark_fd(fd, false);
            self.predictor.end_run();
            if let Some(stat) = stat.success(&results) {
                self.on_opened(current, (fd, open), stat, contents, &results);
            }
            Action::ReplyCheckingFds(value)
        } else if value == -i64::from(ENOENT) || guard.as_ref().is_some_and(Answer::is_missing) {
            self.predictor.on_query(&open.lookup);
            Action::error(ENOENT)
        } else {
            self.scripts_fail |= value == -i64::from(EFAULT)
                && guard.is_some_and(|it| it.value == 0 && FileStat::parse(&it.output).blocks > 0);
            return Ok(
                (value == -i64::from(abi::EINTR)).then_some(Action::Reply(-abi::ERESTARTSYS))
            );
        };
        self.predictor.on_request(anchor);
        self.keep(current, predicted, &asked, results);
        Ok(Some(action))
    }

    fn on_opened(
        &mut self,
        current: &mut Current,
        (fd, open): (Fd, &Open),
        stat: Vec<u8>,
        contents: Contents,
        results: &Results,
    ) {
        let (status, position) = (FileStat::parse(&stat), self.batch.push_position());
        let (file_type, head) = match contents {
            Contents::File(asked) if status.is_regular() && asked.has_read(results) => {
                self.head_size.on_open(fd, asked.choice, status.size);
                let stamp = Stamp::new(current.version());
                *self.mapped_stat(current, fd) = Some((status, stamp));
                let info = current.fds_mut().get_mut(fd);
                info.medium = Some(Medium::File);
                if let Some(proven) = &mut info.proven {
                    proven.seeks = true;
                }
                (
                    FileType::Regular,
                    self.take_head(*asked, results, &status, position),
                )
            }
            Contents::File(_) => return,
            Contents::Directory {
                lookup,
                statfs,
                list,
            } => {
                // Listings of procfs must hide the channels.
                if statfs
                    .success(results)
                    .is_none_or(|it| word64(&it, 0) == PROCFS)
                {
                    return;
                }
                self.batch.push(open.lookup.clone(), lookup.answer(results));
                self.batch.push(
                    Query::new(Kind::Fstatfs, fd, Vec::new()),
                    statfs.answer(results),
                );
                let head = list.and_then(|[list, more]| {
                    Some(Head {
                        position: self.batch.push_position(),
                        data: results.tail(list)?.to_vec(),
                        reaches_end: results.value(more) == 0,
                        cursor: 0,
                        first_read: None,
                    })
                });
                (FileType::Directory, head)
            }
        };
        let flags = Some(open.flags & STATUS_FLAGS | abi::O_LARGEFILE);
        self.files.set_view(
            current,
            fd,
            View {
                position,
                stat,
                has_access_time: true,
                flags,
                offset: Some(0),
                head,
            },
        );
        let file = self.files.get_or_add(current, fd);
        (file.file_type, file.can_read_ahead) = (file_type, Some(status.is_regular()));
        if status.size < blocks::MIN_FILE {
            file.search_at = u64::MAX;
        }
    }
}

fn ask_directory(script: &mut Script, open: &Open, fd: Arg) -> Contents {
    let lookup = open.lookup.ask(script);
    let statfs = Query::new(Kind::Fstatfs, CWD, Vec::new()).ask_at(script, fd);
    // opendir(3) sets this flag; programs that only need a handle do not.
    let list =
        (open.flags & abi::O_NONBLOCK != 0 && Optimization::Readahead.is_enabled()).then(|| {
            // An empty buffer is an error except at the end.
            let steps = [LISTING_LEN, 0]
                .map(|len| script.call(abi::SYS_GETDENTS64, &[fd, Arg::Tail, Arg::Word(len)]));
            script.return_tail(steps[0], LISTING_LEN);
            steps
        });
    Contents::Directory {
        lookup,
        statfs,
        list,
    }
}
