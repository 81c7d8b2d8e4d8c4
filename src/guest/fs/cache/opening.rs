//! The part of a script that opens a file or directory for reading, and fetches its status and start.

use super::ahead::{Guard, OpenAhead};
use super::batch::{Batch, Position};
use super::fetch::{Fetch, Fetched};
use super::head_size::Choice;
use super::query::{Answer, Asked, Query};
use super::store::key;
use super::window::{FirstRead, Origin, Window};
use crate::config::Optimization;
use crate::guest::task::{Descriptor, FileStat};
use crate::migrate::deputy::script::{Arg, Script, Step};
use crate::sys::abi;
use crate::sys::filesystems::{Filesystem, O_NOATIME, PROCFS, open_how};
use crate::sys::ids::Fd;
use crate::sys::stub::script::Test;
use crate::syscall::PAST_WARDEN;

/// The buffer size of glibc's `readdir`.
const LISTING_LEN: usize = 32 << 10;
/// FIFOs, devices and generated files have no blocks. They may block or need emulation.
pub const HAS_BLOCKS: Test = Test::differs(FileStat::BLOCKS, 0);

pub struct AskedOpen {
    /// The `stat` that decides whether to open.
    lookup: Option<Asked>,
    open: Step,
    stat: Step,
    statfs: Option<Asked>,
    /// Sets `O_NOATIME`, which only the file's owner may.
    no_atime: Option<Step>,
    /// Sets the flags that the program has asked for.
    restore: Option<Step>,
    contents: Contents,
}

enum Contents {
    File {
        choice: Choice,
        read: Step,
        mappings: Option<[Step; 2]>,
        stat: Step,
    },
    /// fts(3) repeats the lookup before it reads.
    Directory {
        lookup: Asked,
        list: Option<[Step; 2]>,
    },
}

/// An open file at home.
pub struct Opened {
    pub fd: Fd,
    pub position: Position,
    pub stat: Vec<u8>,
    /// The place for an `fstatfs`, and its result.
    pub statfs: Option<(Position, Answer)>,
    /// `None` for a directory.
    pub choice: Option<Choice>,
    /// The start of the file or directory.
    pub(super) head: Option<(Position, Window)>,
    pub is_mappable: bool,
}

impl AskedOpen {
    /// The open that the program is waiting for. `choice` is `None` for a directory.
    pub fn now(
        fetch: &mut Fetch,
        query: &Query,
        choice: Option<Choice>,
        ahead: &OpenAhead,
    ) -> Self {
        let lookup = choice.map(|_| query.lookup().ask(fetch));
        let test = lookup.map(|_| fetch.script.require(HAS_BLOCKS));
        let [fd, flags] = [query.fd.arg(), u64::from(query.flags) | PAST_WARDEN].map(Arg::Word);
        let path = fetch.script.input(&query.path);
        let open = fetch.script.open(abi::SYS_OPENAT, &[fd, path, flags]);
        let asked = AskedOpen::inspect(fetch, query, open, choice, ahead);
        test.into_iter().for_each(|test| fetch.script.resume(test));
        AskedOpen { lookup, ..asked }
    }

    /// The same results for a regular file that `query` has already opened as `fd`.
    pub fn again(
        fetch: &mut Fetch,
        query: &Query,
        fd: Fd,
        choice: Choice,
        ahead: &OpenAhead,
    ) -> Self {
        // This only returns the fd.
        let open = fetch.script.open(abi::SYS_DUP2, &[Arg::Word(fd.arg()); 2]);
        AskedOpen::inspect(fetch, query, open, Some(choice), ahead)
    }

    fn inspect(
        fetch: &mut Fetch,
        query: &Query,
        open: Step,
        choice: Option<Choice>,
        ahead: &OpenAhead,
    ) -> Self {
        let stat = fstat(fetch, query);
        let script = &mut fetch.script;
        // The path may have changed since its lookup.
        let test = choice.map(|_| script.require(HAS_BLOCKS));
        let is_new = choice.map(|_| script.require(Test::differs(FileStat::DEV, ahead.device())));
        let statfs = Asked::fstatfs(script, Arg::Opened);
        is_new.into_iter().for_each(|test| script.resume(test));
        let no_atime = choice
            .filter(|it| head_len(*it) > 0 && !it.usage.needs_access_time)
            .map(|_| set_flags(script, query, O_NOATIME));
        let contents = Contents::ask(fetch, query, choice);
        let restore = no_atime.map(|_| set_flags(&mut fetch.script, query, 0));
        test.into_iter().for_each(|test| fetch.script.resume(test));
        AskedOpen {
            lookup: None,
            open,
            stat,
            statfs: Some(statfs),
            no_atime,
            restore,
            contents,
        }
    }

    /// A predicted open. The script ends there unless the open is safe and succeeds. The program may
    /// never open the file, so home only confirms contents that this node already has.
    pub fn ahead(
        fetch: &mut Fetch,
        query: &Query,
        choice: Option<Choice>,
        ahead: &OpenAhead,
    ) -> Option<Self> {
        let lookup = query.lookup().ask(fetch);
        let cached = fetch.cache(lookup.step, query.lookup().key());
        let cached = cached.filter(|it| it.len() == FileStat::LEN);
        let file_type = choice.map_or(FileStat::S_IFDIR, |_| FileStat::S_IFREG);
        let has_type = Test::equals(FileStat::MODE, FileStat::S_IFMT.into(), file_type.into());
        let status = cached.map(FileStat::parse);
        let guard = ahead.guard(status.as_ref())?;
        let len = choice.map_or(0, head_len);
        let has_data = len > 0 && status.is_none_or(|it| it.size > 0);
        if has_data && !fetch.has_cached(contents_key(query, len)) {
            return None;
        }
        let (is_safe, no_atime) = match guard {
            Guard::Unchanged(_) => (Test::UNCHANGED, 0),
            Guard::Device(device) => (Test::equals(FileStat::DEV, !0, device), O_NOATIME),
        };
        let check = |script: &mut Script| [has_type, is_safe].map(|test| script.require(test));
        let script = &mut fetch.script;
        check(script);
        let how = open_how(u64::from(query.flags) | abi::O_NONBLOCK | abi::O_NOCTTY | no_atime);
        let [fd, len] = [query.fd.arg(), how.len() as u64].map(Arg::Word);
        let args = [fd, script.input(&query.path), script.input(&how), len];
        let open = script.open(abi::SYS_OPENAT2, &args);
        let stat = fstat(fetch, query);
        check(&mut fetch.script);
        if let Guard::Unchanged(mount) = guard {
            Asked::fstatfs(&mut fetch.script, Arg::Opened);
            fetch.script.require(mount.same_flags());
        }
        let contents = Contents::ask(fetch, query, choice);
        if let Contents::File { read, .. } = contents {
            fetch.script.confirm_only(read);
        }
        Some(AskedOpen {
            lookup: Some(lookup),
            open,
            stat,
            statfs: None,
            no_atime: (no_atime != 0).then_some(open),
            restore: Some(set_flags(&mut fetch.script, query, 0)),
            contents,
        })
    }

    pub fn step(&self) -> Step {
        self.open
    }

    /// The result of the open, or the error of the lookup that has prevented it.
    pub fn value(&self, fetched: &Fetched) -> Option<i64> {
        let error = || fetched.value(self.lookup?.step).filter(|it| *it < 0);
        fetched.value(self.open).or_else(error)
    }

    /// Adds positions to the batch. Returns `None` unless the host can serve the file.
    pub fn finish(
        &self,
        query: &Query,
        fetched: &Fetched,
        batch: &mut Batch,
        ahead: &mut OpenAhead,
    ) -> Option<Opened> {
        let (fd, stat) = (fetched.fd(self.open)?, fetched.output(self.stat)?);
        let (status, position) = (FileStat::parse(stat), batch.push_position());
        if self.restore.is_some_and(|it| fetched.value(it) != Some(0)) {
            return None;
        }
        let filesystem = self.statfs.and_then(|it| fetched.output(it.step));
        let filesystem = filesystem.map(Filesystem::parse);
        if let Some(filesystem) = filesystem {
            ahead.on_filesystem(status.dev, filesystem);
        }
        let repeat = self.no_atime.and_then(|step| fetched.output(step));
        let repeat = repeat.map(|_| FirstRead::Repeat);
        let mut is_mappable = false;
        let (choice, statfs, head) = match self.contents {
            Contents::File { .. } if status.is_directory() => (None, None, None),
            Contents::File {
                choice,
                read,
                mappings,
                stat,
            } => {
                is_mappable =
                    mappings.map(|it| it.map(|step| fetched.value(step))) == Some([Some(0); 2]);
                let data = fetched.output(read).filter(|_| status.is_regular())?;
                // The status shares the position of the data only if the two agree.
                let after = fetched.output(stat);
                let after = after.filter(|it| FileStat::parse(it).is_same_version(&status));
                let window = |after: &[u8]| Window {
                    origin: Origin::Open,
                    data: data.to_vec(),
                    reaches_end: data.len() as u64 == status.size && data.len() < head_len(choice),
                    first_read: repeat.or_else(|| Some(FirstRead::Reveal(after.to_vec()))),
                    ..Window::default()
                };
                let head = after.map(|after| (position, window(after)));
                (Some(choice), None, head)
            }
            // Listings of procfs must hide the channels.
            _ if self.statfs.is_some() && filesystem?.kind == PROCFS => return None,
            Contents::Directory { lookup, list } => {
                batch.push(query.lookup(), lookup.answer(fetched));
                let statfs = self.statfs.and_then(|it| it.answer(fetched));
                let statfs = statfs.map(|answer| (batch.push_position(), answer));
                let head = list.and_then(|[list, more]| {
                    let window = Window {
                        origin: Origin::Open,
                        data: fetched.output(list)?.to_vec(),
                        reaches_end: fetched.value(more) == Some(0),
                        first_read: repeat,
                        ..Window::default()
                    };
                    Some((batch.push_position(), window))
                });
                (None, statfs, head)
            }
        };
        Some(Opened {
            fd,
            position,
            stat: stat.to_vec(),
            statfs,
            choice,
            head,
            is_mappable,
        })
    }
}

impl Contents {
    fn ask(fetch: &mut Fetch, query: &Query, choice: Option<Choice>) -> Contents {
        let read = |fetch: &mut Fetch, nr, len| {
            let args = [Arg::Opened, Arg::Counted(len), Arg::Word(len as u64)];
            let step = fetch.script.call(nr, &args);
            if len > 0 {
                fetch.cache(step, contents_key(query, len));
            }
            step
        };
        match choice {
            Some(choice) => Contents::File {
                choice,
                read: read(fetch, abi::SYS_PREAD64, head_len(choice)),
                // A mapping affects the access time as the read does.
                mappings: (choice.usage.is_library
                    && head_len(choice) > 0
                    && Optimization::DeferredSyscalls.is_enabled())
                .then(|| Descriptor::PROTECTIONS.map(|it| fetch.script.probe_mapping(it))),
                stat: fstat(fetch, query),
            },
            None => Contents::Directory {
                lookup: query.lookup().ask(fetch),
                // An empty buffer is an error except at the end.
                list: is_listed(query)
                    .then(|| [LISTING_LEN, 0].map(|len| read(fetch, abi::SYS_GETDENTS64, len))),
            },
        }
    }
}

/// Whether an open comes with a listing. opendir(3) sets `O_NONBLOCK`; programs that only need a
/// handle do not.
pub fn is_listed(open: &Query) -> bool {
    open.has_flags(abi::O_DIRECTORY | abi::O_NONBLOCK) && Optimization::Readahead.is_enabled()
}

pub fn contents_key(open: &Query, len: usize) -> u64 {
    key((open.path_key(), len))
}

pub fn head_len(choice: Choice) -> usize {
    match Optimization::Readahead.is_enabled() {
        true => choice.usage.bytes() as usize,
        false => 0,
    }
}

fn fstat(fetch: &mut Fetch, open: &Query) -> Step {
    let step = Asked::fstat(&mut fetch.script, Arg::Opened).step;
    fetch.cache(step, open.lookup().key());
    step
}

fn set_flags(script: &mut Script, open: &Query, more: u64) -> Step {
    let [command, flags] = [abi::F_SETFL, u64::from(open.flags) | more].map(Arg::Word);
    script.call(abi::SYS_FCNTL, &[Arg::Opened, command, flags])
}
