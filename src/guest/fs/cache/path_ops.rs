//! Serves lookups and read-only opens, from the batch or with a request that starts a new one.

use std::io;

use super::ahead::ask_if_unlocked;
use super::contents::Contents;
use super::fetch::{Fetch, Fetched};
use super::head_size::Choice;
use super::listing::Listing;
use super::opening::{AskedOpen, Opened, contents_key, head_len, is_listed};
use super::predict::{Anchor, MAX_RUN};
use super::query::{Answer, Asked, CWD, Kind, Query};
use super::{FileCache, blocks};
use crate::cache::tally;
use crate::config::Optimization;
use crate::guest::fs::deferred::record_success;
use crate::guest::fs::file::{Backing, FileType, OpenFile, OpenFiles, Validity};
use crate::guest::host::Syscall;
use crate::guest::task::{Action, Current, FileStat, padded};
use crate::migrate::deputy::script::{Arg, Step};
use crate::sys::abi::{self, EINTR, ENOENT};
use crate::sys::ids::Fd;
use crate::syscall::PAST_WARDEN;

/// Leaves room in the stub's buffer for the start of any file.
const MAX_SCRIPT: usize = 96 << 10;
/// The fd numbers that are kept free for the duplicates that fts(3) makes of a directory.
const DUPLICATES: usize = 3;

enum Prediction {
    Lookup(Asked),
    Open(AskedOpen),
}

/// The rest of a script, after the query that the program is waiting for.
#[derive(Default)]
pub(super) struct Predictions {
    queries: Vec<(Query, Prediction)>,
    /// The syscalls that open spare fds.
    spares: Vec<Step>,
    anchor: Option<Anchor>,
}

impl Predictions {
    pub(super) fn without_anchor(self) -> Predictions {
        let anchor = None;
        Predictions { anchor, ..self }
    }
}

/// The [`Query::base`] of paths that are relative to `fd`.
pub(super) fn directory_key(current: &Current, files: &mut OpenFiles, fd: Fd) -> u64 {
    match files.get(current, fd).map(|it| &it.backing) {
        Some(Backing::Directory(listing)) => listing.path_key,
        _ => 0,
    }
}

impl FileCache {
    pub(super) fn answer(
        &mut self,
        current: &mut Current,
        query: &Query,
    ) -> io::Result<Option<Answer>> {
        if !Optimization::LookupCache.is_enabled() {
            return Ok(None);
        }
        if let Some((asked, answer)) = self.batch.take(query, current.version()) {
            self.scan.on_query(query);
            self.predictor.on_query(asked);
            let answer = answer.clone();
            self.hits += 1;
            return Ok(Some(answer));
        }
        let mut fetch = self.begin(current);
        let asked = query.ask(&mut fetch);
        let (predictions, fetched) = self.request_ahead(current, fetch, query)?;
        let answer = asked.answer(&fetched);
        self.predictor.on_query(query);
        self.batch.push(query.clone(), answer.clone());
        self.keep(current, predictions, fetched);
        Ok(answer)
    }

    pub(super) fn open(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
        query: &Query,
    ) -> io::Result<Option<Action>> {
        if let Some(fd) = self.take_opened(current, files, call, query)? {
            return Ok(Some(Action::ReplyCheckingFds(fd.0.into())));
        }
        if let Some((asked, answer)) = self.batch.take(&query.lookup(), current.version())
            && answer.is_missing()
        {
            self.predictor.on_query(asked);
            self.hits += 1;
            return Ok(Some(Action::error(ENOENT)));
        }
        if !Optimization::OpenBatching.is_enabled()
            || !query.is_plain_open()
            || !current.may_batch_opens()
        {
            return Ok(None);
        }
        let mut fetch = self.begin(current);
        let expected = || self.predictor.opens_ahead();
        let unlocked = (may_open_ahead(current) && self.ahead.wants_lock_check(expected))
            .then(|| ask_if_unlocked(&mut fetch.script));
        let choice = self.choose_head(query);
        let direct = choice.and_then(|it| self.read_head_directly(query, head_len(it)));
        let getcwd = (self.heads.wants_cwd(query))
            .then(|| Query::new(Kind::Getcwd, CWD, Vec::new()).ask(&mut fetch));
        let asked = AskedOpen::now(&mut fetch, query, choice, &self.ahead);
        let (mut predictions, fetched) = self.request_ahead(current, fetch, query)?;
        if unlocked.and_then(|it| fetched.value(it)) == Some(1) {
            self.ahead.on_unlocked();
        }
        if let Some(cwd) = getcwd.and_then(|it| it.answer(&fetched)) {
            self.heads.on_cwd(&cwd);
        }
        let action = if let Some(fd) = fetched.fd(asked.step()) {
            self.free_fds.on_allocated(fd);
            self.free_fds.take(fd);
            let opened = asked.finish(query, &fetched, &mut self.batch, &mut self.ahead);
            let head = opened.as_ref().and_then(|it| it.head.as_ref());
            if let Some(data) = direct.filter(|it| head.is_some_and(|(_, head)| head.data == *it)) {
                tally::add_direct(data.len() as u64);
            }
            self.on_open(current, files, (call, query), fd, opened)?;
            Some(Action::ReplyCheckingFds(fd.0.into()))
        } else if asked.value(&fetched) == Some(-i64::from(ENOENT)) {
            self.predictor.on_query(&query.lookup());
            Some(Action::error(ENOENT))
        } else {
            predictions.queries.clear();
            (asked.value(&fetched) == Some(-i64::from(EINTR)))
                .then_some(Action::Reply(-abi::ERESTARTSYS))
        };
        self.keep(current, predictions, fetched);
        Ok(action)
    }

    /// Stores the start of this node's own file as the data that the open expects, and returns it.
    fn read_head_directly(&self, open: &Query, len: usize) -> Option<Vec<u8>> {
        let (store, key) = (&self.predictor.history().store, contents_key(open, len));
        let is_wanted = len > 0 && self.heads.may_read(open) && store.get(key).is_none();
        let data = is_wanted.then(|| self.heads.read(open, len))??;
        store.put(key, &data);
        Some(data)
    }

    /// Gives the program a file that home has opened ahead.
    fn take_opened(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        call: &Syscall,
        query: &Query,
    ) -> io::Result<Option<Fd>> {
        let opened = self.batch.take_opened(query, current.version());
        let Some(opened) = opened.filter(|it| current.deputy().has_spare(it.fd.0)) else {
            return Ok(None);
        };
        let Some(fd) = self.free_fds.take(Fd(0)) else {
            return Ok(None);
        };
        log::trace!("fd {fd} was opened ahead");
        current.deputy().give(opened.fd.0, fd.0, query.flags.into());
        self.batch.forget(fd);
        self.ahead.on_use(opened.choice.is_none());
        self.scan.on_query(query);
        self.hits += 1;
        let anchor = self.predictor.anchor(query);
        self.on_open(current, files, (call, query), fd, Some(opened))?;
        self.predictor.on_request(anchor);
        Ok(Some(fd))
    }

    fn on_open(
        &mut self,
        current: &mut Current,
        files: &mut OpenFiles,
        (call, query): (&Syscall, &Query),
        fd: Fd,
        opened: Option<Opened>,
    ) -> io::Result<()> {
        record_success(current, call, fd.0.into());
        self.predictor.on_open(query);
        if is_listed(query) {
            // Seeking in a directory that changes can lose entries, so `list` cancels this if the
            // program takes the listing.
            current
                .deputy()
                .call_later(abi::SYS_LSEEK, padded([fd.arg()]))?;
        }
        let Some(opened) = opened else {
            return Ok(());
        };
        let status = FileStat::parse(&opened.stat);
        let mut file = if let Some(choice) = opened.choice {
            let is_shared = self.ahead.is_shared(status.dev) && blocks::is_enabled(current);
            self.software.on_open(query, &status);
            (self.heads).on_open(&mut self.mounts, query, status, is_shared);
            self.head_size.learn(self.predictor.history());
            self.head_size.on_open(fd, choice, status.size);
            let info = current.fds_mut().get_mut(fd);
            info.identify(&status);
            info.is_mappable = opened.is_mappable;
            if let Some(proven) = &mut info.proven {
                proven.seeks = true;
            }
            let contents = Contents {
                window: opened.head.map(|it| it.1).unwrap_or_default(),
                open: Some((query.clone(), choice)),
                is_shared,
                search_at: u64::MAX * u64::from(status.size < blocks::MIN_FILE),
                ..Contents::default()
            };
            OpenFile::new(FileType::Regular, contents)
        } else {
            let (path_key, entries) = (query.path_key(), opened.head);
            self.scan.on_directory_open(path_key);
            if let Some((position, answer)) = opened.statfs {
                let (base, query) = (path_key, Query::new(Kind::Fstatfs, fd, Vec::new()));
                self.batch.set(position, Query { base, ..query }, answer);
            }
            let listing = Listing {
                path_key,
                fd,
                entries,
            };
            OpenFile::new(FileType::Directory, listing)
        };
        (file.state).renew(Validity::Batch(opened.position), Some(0), Some(opened.stat));
        file.state.flags = Some(query.status_flags());
        files.insert(current, fd, file);
        Ok(())
    }

    /// `None` for a directory.
    fn choose_head(&mut self, open: &Query) -> Option<Choice> {
        (!open.has_flags(abi::O_DIRECTORY)).then(|| {
            let key = (open.fd == CWD).then(|| self.predictor.key_of("head", open));
            self.head_size
                .choose(self.predictor.history(), key, open.split().1)
        })
    }

    /// Runs the script of `first` with its likely successors.
    pub(super) fn request_ahead(
        &mut self,
        current: &mut Current,
        mut fetch: Fetch,
        first: &Query,
    ) -> io::Result<(Predictions, Fetched)> {
        let predictions = self.predict(current, &mut fetch, first);
        let fetched = self.request(current, fetch, None)?;
        let spares = predictions.spares.iter().filter_map(|it| fetched.fd(*it));
        current.deputy().spare(spares.map(|fd| fd.0).collect());
        Ok((predictions, fetched))
    }

    fn predict(&mut self, current: &Current, fetch: &mut Fetch, first: &Query) -> Predictions {
        let opens = if may_open_ahead(current) {
            self.ahead
                .restart(self.predictor.is_in_run() && !self.batch.is_valid(current.version()))
        } else {
            0
        };
        let (queries, anchor) = match self.scan.on_query(first) {
            _ if !Optimization::LookupCache.is_enabled() => (Vec::new(), None),
            true if self.predictor.rest_of_run(first).is_none() => (
                self.scan.predict(first, MAX_RUN),
                self.predictor.anchor(first),
            ),
            _ => self.predictor.predict(first, opens),
        };
        let mut predictions = Predictions {
            anchor,
            ..Predictions::default()
        };
        let opens_directory = is_listed(first) || opens > 0 && queries.iter().any(is_listed);
        if self.duplicates_directories && opens_directory {
            let args = [
                fetch.script.input(b"/"),
                Arg::Word(abi::O_PATH | PAST_WARDEN),
            ];
            let open = |_| fetch.script.open(abi::SYS_OPEN, &args);
            predictions.spares.extend((0..DUPLICATES).map(open));
        }
        for query in queries {
            let prediction = match query.kind {
                _ if fetch.script.size() > MAX_SCRIPT => None,
                Kind::Open if opens == 0 => None,
                Kind::Open => self.open_ahead(fetch, &query).map(Prediction::Open),
                _ => Some(Prediction::Lookup(query.ask(fetch))),
            };
            let Some(prediction) = prediction else {
                break;
            };
            if let Prediction::Open(asked) = &prediction {
                predictions.spares.push(asked.step());
            }
            predictions.queries.push((query, prediction));
        }
        predictions
    }

    fn open_ahead(&mut self, fetch: &mut Fetch, query: &Query) -> Option<AskedOpen> {
        let window = self.ahead.window(query.has_flags(abi::O_DIRECTORY));
        (query.is_plain_open() && window.take())
            .then(|| AskedOpen::ahead(fetch, query, self.choose_head(query), &self.ahead))?
    }

    /// Adds the results of the predictions to the batch.
    pub(super) fn keep(
        &mut self,
        current: &mut Current,
        predictions: Predictions,
        fetched: Fetched,
    ) {
        self.predictor.on_request(predictions.anchor);
        for (query, prediction) in predictions.queries {
            match prediction {
                Prediction::Lookup(asked) => self.batch.push(query, asked.answer(&fetched)),
                Prediction::Open(asked) => {
                    if let Some(opened) =
                        asked.finish(&query, &fetched, &mut self.batch, &mut self.ahead)
                    {
                        self.batch.set_opened(query, opened);
                    }
                }
            }
        }
        for fd in predictions.spares.iter().filter_map(|it| fetched.fd(*it)) {
            self.free_fds.on_allocated(fd);
            self.batch.forget(fd);
        }
        current.deputy().reuse(fetched.results.into_buffer());
    }
}

fn may_open_ahead(current: &Current) -> bool {
    use Optimization::{DeferredSyscalls, LookupCache, LookupPrefetch, OpenBatching};
    let needed = [DeferredSyscalls, LookupCache, LookupPrefetch, OpenBatching];
    needed.into_iter().all(Optimization::is_enabled) && current.may_batch_opens()
}
