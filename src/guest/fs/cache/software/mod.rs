//! Serves syscalls on installed software from the job's manifest. See `docs/internals/software.md`.
//!
//! The session survives exec and the reuse of the host. A child or a migrated process makes its own.

mod files;
mod manifest;
mod session;
mod validity;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

pub(crate) use self::files::ManifestFile;
use self::manifest::{Gap, Manifest, Node, Resolved, parent};
use self::session::Session;
use self::validity::{HOLD, Validity};
use super::query::{Answer, CWD, Kind, Query};
use crate::cache::software::{EntryKind, OpenedFile, ServiceFd, is_software};
use crate::config::{Feature, Optimization};
use crate::guest::fs::deferred::record_success;
use crate::guest::fs::file::{self, FileType, OpenFile};
use crate::guest::host::Syscall;
use crate::guest::task::{Current, FileStat, Medium, Version};
use crate::sys::abi::{self, AT_SYMLINK_NOFOLLOW, EINVAL, ENOENT};
use crate::sys::ids::Fd;
use crate::syscall::PAST_WARDEN;
use crate::wire::extension::Features;

/// The requests for software that justify a connection. Each failure doubles the number.
const MIN_REQUESTS: u32 = 8;

#[derive(Default)]
struct Shared {
    session: Option<Session>,
    requests: u32,
    failures: u32,
}

#[derive(Default)]
pub struct Software {
    shared: Arc<Mutex<Shared>>,
    /// The last one obtained. It is kept after it has ended, to predict the next.
    validity: Option<Validity>,
    /// Changes when `validity` has ended other than by expiring.
    generation: u64,
    /// The version at the last lookup of software.
    last_lookup: Option<Version>,
    /// The warden has found no record lock, and the process has taken none since.
    is_unlocked: bool,
}

pub enum Served {
    Answer(Answer),
    Opened(Fd, Box<OpenFile>),
}

/// What the manifest says about a query.
enum Known {
    Answer(Answer),
    Open(Arc<Node>),
    /// It does not have that kind of information.
    Nothing,
}

fn is_enabled(current: &Current) -> bool {
    use Optimization::{DeferredSyscalls, LookupCache, LookupPrefetch, OpenBatching, Readahead};
    let needed = [
        DeferredSyscalls,
        LookupCache,
        LookupPrefetch,
        OpenBatching,
        Readahead,
    ];
    needed.into_iter().all(Optimization::is_enabled)
        && Feature::SharedReads.is_enabled()
        && current.host().node() != current.home().node
        && current.control().warden_has(Features::SOFTWARE)
}

impl Shared {
    fn on_failure(&mut self, error: &io::Error) {
        log::debug!("continuing without the manifest: {error}");
        (self.session, self.requests) = (None, 0);
        self.failures = (self.failures + 1).min(16);
    }
}

impl Software {
    pub fn on_exec(&self) -> Software {
        Software {
            shared: Arc::clone(&self.shared),
            ..Software::default()
        }
    }

    pub fn on_lock(&mut self) {
        self.is_unlocked = false;
    }

    /// Serves a lookup or an open.
    pub fn on_path(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        query: &Query,
    ) -> io::Result<Option<Served>> {
        let is_valid = self.is_valid(current);
        if query.kind == Kind::Getcwd {
            let cwd = self.validity.as_ref().filter(|_| is_valid);
            return Ok(cwd.and_then(|it| Some(Served::Answer(it.cwd.as_ref()?.0.clone()))));
        }
        let is_software = is_software(&query.path);
        // Other paths are served only amid software, lest they end the batch that predicts them.
        let is_latest = self.version() == Some(current.version());
        if query.fd != CWD || query.kind == Kind::Fstatfs || !is_latest && !is_software {
            return Ok(None);
        }
        let shared = Arc::clone(&self.shared);
        let Ok(mut shared) = shared.try_lock() else {
            return Ok(None);
        };
        if is_software && shared.requests < MIN_REQUESTS && shared.session.is_none() {
            current.on_import();
        }
        self.connect_if_due(current, &mut shared);
        let Some(session) = &mut shared.session else {
            return Ok(None);
        };
        let mut known = self.look_up(&session.manifest, query);
        if known.is_err() {
            log::trace!("not in the manifest: {}", query.path.escape_ascii());
        }
        // Directories such as that of a script are not named like software.
        let min_misses = if is_software { 1 } else { 2 };
        let wanted = match &mut known {
            Ok(Known::Nothing) => return Ok(None),
            Ok(_) => (!is_valid || self.expires_soon()).then_some(&[][..]),
            Err(_) if !is_software && query.kind != Kind::Stat => return Ok(None),
            Err(Gap(path)) => {
                match session.is_worth_asking(Gap(std::mem::take(path)), min_misses) {
                    true => Some(&query.path[..]),
                    false => return Ok(None),
                }
            }
        };
        if let Some(wanted) = wanted {
            if is_software && !wanted.is_empty() {
                current.on_import();
            }
            self.renew(current, &mut shared, wanted)?;
        }
        let Some(session) = &shared.session else {
            return Ok(None);
        };
        if wanted.is_some() {
            known = self.look_up(&session.manifest, query);
        }
        match known {
            Ok(Known::Answer(answer)) => Ok(Some(Served::Answer(answer))),
            Ok(Known::Open(node)) => self.open(current, session, call, (query, node)),
            Ok(Known::Nothing) | Err(_) => Ok(None),
        }
    }

    /// Call when the program has opened a regular file through the file cache.
    pub fn on_open(&mut self, query: &Query, status: &FileStat) {
        if query.fd == CWD
            && is_software(&query.path)
            && let Ok(mut shared) = self.shared.try_lock()
            && let Some(session) = &mut shared.session
        {
            let (path, version) = (query.path.clone(), status.version());
            session.on_open(OpenedFile { path, version });
        }
    }

    fn is_valid(&self, current: &Current) -> bool {
        let validity = self.validity.as_ref();
        validity.is_some_and(|it| it.holds(current.version()))
    }

    fn expires_soon(&self) -> bool {
        self.validity.as_ref().is_some_and(Validity::expires_soon)
    }

    fn connect_if_due(&mut self, current: &Current, shared: &mut Shared) {
        let now = Some(current.version());
        if shared.session.is_some() || std::mem::replace(&mut self.last_lookup, now) == now {
            return;
        }
        shared.requests = shared.requests.saturating_add(1);
        if shared.requests >= MIN_REQUESTS << shared.failures && is_enabled(current) {
            match Session::connect(current) {
                Ok(session) => shared.session = Some(session),
                Err(error) => shared.on_failure(&error),
            }
        }
    }

    /// Afterwards, either the manifest is valid or there is no session.
    fn renew(
        &mut self,
        current: &mut Current,
        shared: &mut Shared,
        wanted: &[u8],
    ) -> io::Result<()> {
        if let Some(validity) = &mut self.validity
            && let Some(session) = &mut shared.session
            && wanted.is_empty()
            && validity.version == current.version()
        {
            if current.control().warden_has(Features::SOFTWARE_RENEWALS) {
                if !session.is_renewing() {
                    // The service must see them.
                    current.deputy().finish_writes()?;
                }
                if let Err(error) = validity.extend(current, session) {
                    self.validity = None;
                    shared.on_failure(&error);
                }
                return Ok(());
            }
            if validity.holds(current.version()) {
                return Ok(());
            }
        }
        let before = self.validity.take().map(|it| it.version);
        self.generation += u64::from(before != Some(current.version()));
        // If the deputy fails, the session's reply stays unread.
        let Some(mut session) = shared.session.take() else {
            return Ok(());
        };
        match Validity::obtain(current, &mut session, wanted, &mut self.is_unlocked)? {
            Ok(validity) => (self.validity, shared.session) = (Some(validity), Some(session)),
            Err(error) => shared.on_failure(&error),
        }
        Ok(())
    }

    fn look_up(&self, manifest: &Manifest, query: &Query) -> Result<Known, Gap> {
        let path = match &self.validity {
            _ if query.path.starts_with(b"/") => query.path.clone(),
            Some(validity) => validity.complete(manifest, &query.path)?,
            None => return Err(Gap(Vec::new())),
        };
        let follows = match query.kind {
            Kind::Readlink => false,
            Kind::Open if !query.is_plain_open() => return Ok(Known::Nothing),
            Kind::Open => !query.has_flags(abi::O_NOFOLLOW),
            Kind::Access if query.mask > 7 => return Ok(Known::Nothing),
            _ => !query.has_flags(AT_SYMLINK_NOFOLLOW),
        };
        match manifest.resolve(&path, follows)? {
            Resolved::Missing => Ok(reply(-i64::from(ENOENT), &[])),
            Resolved::Found(node) => describe(manifest, query, node),
        }
    }

    fn open(
        &mut self,
        current: &mut Current,
        session: &Session,
        call: &Syscall,
        (query, node): (&Query, Arc<Node>),
    ) -> io::Result<Option<Served>> {
        let (source, file_type, is_mappable) = match node.entry.kind {
            EntryKind::File(Some(head)) => (head.fd, FileType::Regular, head.is_mappable),
            EntryKind::Listing(fd, _) => (fd, FileType::Directory, false),
            _ => return Ok(None),
        };
        let Some(validity) = self.validity.as_mut().filter(|_| current.may_batch_opens()) else {
            return Ok(None);
        };
        let Some([fd, spare]) = validity.free_fds.lowest_two() else {
            return Ok(None);
        };
        validity.free_fds.take(fd);
        log::trace!("fd {fd} is opened from the manifest");
        let (flags, paths) = (
            u64::from(query.flags),
            [session.path_of(source), node.entry.path.clone()],
        );
        current.deputy().hold_deferred(validity.expires + HOLD);
        current
            .deputy()
            .open_later(paths, flags | PAST_WARDEN, [fd.arg(), spare.arg()])?;
        record_success(current, call, fd.0.into());
        if file_type == FileType::Regular {
            if !node.was_opened.swap(true, Ordering::Relaxed) {
                current.on_import();
            }
            let info = current.fds_mut().get_mut(fd);
            (info.medium, info.is_mappable) = (Some(Medium::File), is_mappable);
        }
        let (validity, status) = (file::Validity::Manifest(self.generation), &node.entry.stat);
        let mut file = OpenFile::new(file_type, ManifestFile::new(Arc::clone(&node)));
        file.state.renew(validity, Some(0), Some(status.clone()));
        file.state.flags = Some(query.status_flags());
        Ok(Some(Served::Opened(fd, Box::new(file))))
    }

    /// Whether nothing but the passage of time has invalidated the manifest in this generation.
    pub fn is_continuous(&self, current: &Current, generation: u64) -> bool {
        self.generation == generation && self.version() == Some(current.version())
    }

    /// Whether an entry is still true. Renews the manifest if that is due.
    fn confirm(&mut self, current: &mut Current, node: &Node) -> io::Result<bool> {
        let shared = Arc::clone(&self.shared);
        let Ok(mut shared) = shared.try_lock() else {
            return Ok(false);
        };
        if !self.is_valid(current) || self.expires_soon() {
            self.renew(current, &mut shared, &[])?;
        }
        Ok((shared.session.as_ref()).is_some_and(|it| it.manifest.holds(node)))
    }

    /// Keeps the manifest valid through requests that have told the program nothing.
    pub fn carry_over(&mut self, version: Version) {
        if let Some(validity) = &mut self.validity {
            validity.version = version;
        }
    }

    pub fn version(&self) -> Option<Version> {
        self.validity.as_ref().map(|it| it.version)
    }

    /// Call for each close that makes no request.
    pub fn on_close(&mut self, fd: Fd) {
        if let Some(validity) = &mut self.validity {
            validity.free_fds.on_close(fd);
        }
    }
}

fn reply(value: i64, output: &[u8]) -> Known {
    let output = output.to_vec();
    Known::Answer(Answer { value, output })
}

/// Answers a query whose path has led to `node`.
fn describe(manifest: &Manifest, query: &Query, node: &Arc<Node>) -> Result<Known, Gap> {
    const R_OK: u16 = libc::R_OK as u16;
    const W_OK: u16 = libc::W_OK as u16;
    let (path, lists) = (&node.entry.path, query.has_flags(abi::O_DIRECTORY));
    Ok(match (query.kind, &node.entry.kind) {
        (Kind::Stat, EntryKind::Directory) => reply(0, &manifest.listing(path)?.entry.stat),
        (Kind::Stat, _) => reply(0, &node.entry.stat),
        (Kind::Readlink, EntryKind::Link(target)) => reply(target.len() as i64, target),
        (Kind::Readlink, _) => reply(-i64::from(EINVAL), &[]),
        (Kind::Access, EntryKind::Directory) if query.mask & W_OK == 0 => reply(0, &[]),
        (Kind::Access, EntryKind::File(_)) if query.mask & !R_OK == 0 => reply(0, &[]),
        // The deputy opens the file through a link in `/proc`.
        (Kind::Open, _) if query.has_flags(abi::O_NOFOLLOW) => Known::Nothing,
        (Kind::Open, EntryKind::Directory) if super::opening::is_listed(query) => {
            Known::Open(Arc::clone(manifest.listing(path)?))
        }
        // The deputy could open a newer file, so the host must have all of this one.
        (Kind::Open, EntryKind::File(Some(head)))
            if head.fd == ServiceFd::NONE && head.len < FileStat::parse(&node.entry.stat).size =>
        {
            Known::Nothing
        }
        (Kind::Open, EntryKind::File(Some(_))) if !lists => Known::Open(Arc::clone(node)),
        (Kind::Open, EntryKind::File(None)) => return Err(Gap(parent(path).to_vec())),
        _ => Known::Nothing,
    })
}
