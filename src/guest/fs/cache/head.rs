//! Obtains the start of a regular file with its open, from home or from the node's small files.

use super::FileCache;
use super::batch::Position;
use super::head_size::Choice;
use super::history::key;
use super::open_file::{FirstRead, Head};
use super::opening::Open;
use super::query::{Asked, CWD};
use super::small_files::{Entry, MIN_FILE, State};
use super::stable::{Proof, seems_old};
use crate::config::{Feature, Optimization};
use crate::guest::host::lock;
use crate::guest::task::{Current, FileStat};
use crate::migrate::deputy::script::{Arg, Results, Script, Step};
use crate::sys::abi;
use crate::sys::filesystems::O_NOATIME;

pub struct AskedHead {
    pub choice: Choice,
    read: Step,
    len: u64,
    /// Sets `O_NOATIME`, which only the file's owner may.
    no_atime: Option<Step>,
    stat: Asked,
    /// The key among the small files, if they are used.
    key: Option<u64>,
    entry: Option<Entry>,
    proof: Option<Proof>,
}

impl AskedHead {
    /// False for a generated file.
    pub fn has_read(&self, results: &Results) -> bool {
        results.tail(self.read).is_some()
    }
}

impl FileCache {
    /// `stat` is the `fstat` of `fd`.
    pub(super) fn ask_head(
        &mut self,
        current: &Current,
        script: &mut Script,
        open: &Open,
        fd: Arg,
        stat: Asked,
    ) -> AskedHead {
        let (lookup, history) = (&open.lookup, self.predictor.history());
        let own = (lookup.fd == CWD).then(|| self.predictor.key_of("head", lookup));
        let choice = self.head_size.choose(history, own, lookup.split().1);
        let mut len = match Optimization::Readahead.is_enabled() {
            true => choice.usage.bytes(),
            false => 0,
        };
        let key = (len > MIN_FILE && lookup.fd == CWD && Feature::SharedReads.is_enabled())
            .then(|| key(&lookup.path));
        let entry = key.and_then(|key| {
            let mut files = lock(&self.small_files);
            files.attach(current);
            files.get(key)
        });
        let state = entry.as_ref().map(|it| &it.state);
        let proof = (state == Some(&State::Seen)).then(|| Proof::ask(script, fd));
        if let Some(State::Stored(_)) = state {
            // Home still decides whether the file may be read.
            len = 1;
        }
        let set_flags = |script: &mut Script, more: u64| {
            script.call(
                abi::SYS_FCNTL,
                &[fd, Arg::Word(abi::F_SETFL), Arg::Word(open.flags | more)],
            )
        };
        let no_atime =
            (len > 0 && !choice.usage.needs_access_time).then(|| set_flags(script, O_NOATIME));
        // The path may have changed since its `stat`.
        let args = [fd, Arg::Tail, Arg::Word(len), Arg::Word(0)];
        let read = script.call_if(stat.output + FileStat::BLOCKS, 3, abi::SYS_PREAD64, &args);
        script.return_tail(read, len);
        if no_atime.is_some() {
            set_flags(script, 0);
        }
        AskedHead {
            choice,
            read,
            len,
            no_atime,
            stat: Asked::fstat(script, fd),
            key,
            entry,
            proof,
        }
    }

    /// `status` precedes the data, and shares its position only if the two agree.
    pub(super) fn take_head(
        &self,
        mut asked: AskedHead,
        results: &Results,
        status: &FileStat,
        position: Position,
    ) -> Option<Head> {
        let sent = results.tail(asked.read)?;
        let after = asked
            .stat
            .success(results)
            .filter(|it| FileStat::parse(it).is_same_version(status))?;
        let is_whole = sent.len() as u64 == status.size && status.size < asked.len;
        let stored = self.share(&mut asked, results, status, is_whole.then_some(sent));
        Some(Head {
            position,
            reaches_end: is_whole || stored.is_some(),
            data: stored.unwrap_or_else(|| sent.to_vec()),
            cursor: 0,
            first_read: Some(match asked.no_atime.map(|step| results.value(step)) {
                Some(0) => FirstRead::Repeat,
                _ => FirstRead::Reveal(after),
            }),
        })
    }

    /// Returns the file's contents if the node has them, and otherwise updates its entry.
    fn share(
        &self,
        asked: &mut AskedHead,
        results: &Results,
        status: &FileStat,
        whole: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let key = asked.key?;
        if asked.entry.take_if(|it| !it.describes(status)).is_some() {
            lock(&self.small_files).remove(key);
        }
        let state = match asked.entry.take().map(|it| it.state) {
            Some(State::Stored(data)) => return Some(data),
            Some(State::Seen) if asked.proof?.holds(results, status) => {
                State::Stored(whole?.to_vec())
            }
            Some(State::Seen) => State::Unsuitable,
            // The proof would force a temporary file to disk.
            None if whole.is_some() && status.size >= MIN_FILE && seems_old(status) => State::Seen,
            _ => return None,
        };
        lock(&self.small_files).put(key, status, &state);
        None
    }
}
