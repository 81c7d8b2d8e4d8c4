//! Brings the manifest up to date, and learns from the deputy what else a lookup or an open needs.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::ahead::{FreeFds, ask_if_unlocked};
use super::super::fetch::Fetch;
use super::super::query::{Answer, CWD, Kind, Query};
use super::manifest::{Gap, Manifest, Resolved};
use super::session::Session;
use crate::guest::task::{Current, FileStat, Version, padded};
use crate::migrate::deputy::script::{Arg, Step};
use crate::sys::abi;
use crate::syscall::PAST_WARDEN;

/// Bounds the staleness that a program could detect with its clock alone.
const LIFETIME: Duration = Duration::from_millis(250);
/// A manifest that is used within this many round trips of its expiry is renewed ahead. An earlier
/// renewal would shorten the period, and is more often wasted.
const LEAD_ROUND_TRIPS: u32 = 3;
const MIN_LEAD: Duration = Duration::from_millis(5);
const MAX_LEAD: Duration = Duration::from_millis(125);
/// How much longer deferred syscalls wait, since the next request would carry them.
pub const HOLD: Duration = Duration::from_secs(1);
/// The free fd numbers to find. An open needs one besides its own.
const FREE_FDS: usize = 4;

/// The manifest is valid under the rule of [`crate::guest::task::Stamp`], but in any order: all of its
/// entries were true at the same time.
pub struct Validity {
    pub version: Version,
    pub expires: Instant,
    /// How long before the expiry a use renews the manifest.
    lead: Duration,
    /// The result of `getcwd`, and the status of that directory.
    pub cwd: Option<(Answer, FileStat)>,
    /// Empty if the process holds a record lock, which a close could release.
    pub free_fds: FreeFds,
}

impl Validity {
    /// Asks the service and the deputy at the same time. The inner error is that of the session.
    pub fn obtain(
        current: &mut Current,
        session: &mut Session,
        wanted: &[u8],
        is_unlocked: &mut bool,
    ) -> io::Result<io::Result<Validity>> {
        // The service must see them.
        current.deputy().finish_writes()?;
        if let Err(error) = session.send(current.thread().home_tid().0, wanted) {
            return Ok(Err(error));
        }
        let (mut fetch, (probe, inode)) = (Fetch::new(&Arc::default()), session.probe());
        let [getcwd, cwd, probe] = [
            (Kind::Getcwd, Vec::new()),
            (Kind::Stat, b".".into()),
            (Kind::Stat, probe),
        ]
        .map(|(kind, path)| Query::new(kind, CWD, path).ask(&mut fetch));
        let unlocked = (current.may_batch_opens() && !*is_unlocked)
            .then(|| ask_if_unlocked(&mut fetch.script));
        let opens = current.may_batch_opens().then(|| ask_free_fds(&mut fetch));
        let fetched = fetch.run(current.deputy(), None)?;
        let (version, mut free_fds) = (current.version(), FreeFds::default());
        let updated = session.receive_update(current);
        let expires = *updated.as_ref().unwrap_or(&Instant::now()) + LIFETIME;
        current.deputy().hold_deferred(expires + HOLD);
        *is_unlocked |= unlocked.is_some_and(|it| fetched.value(it) == Some(1));
        if let Some(opens) = opens {
            for fd in opens.into_iter().filter_map(|it| fetched.fd(it)) {
                let deputy = current.deputy();
                deputy.call_later(abi::SYS_CLOSE, padded([fd.arg()]))?;
                if *is_unlocked {
                    free_fds.on_allocated(fd);
                }
            }
        }
        let status = |step| fetched.output(step).map(FileStat::parse);
        // Landlock and other users' processes fail this.
        if status(probe.step).is_none_or(|it| it.inode != inode) {
            return Ok(Err(io::Error::other(
                "the process cannot reach the service",
            )));
        }
        let path = getcwd
            .answer(&fetched)
            .filter(|it| it.output.starts_with(b"/"));
        Ok(updated.map(|_| Validity {
            version,
            expires,
            lead: (session.round_trip().saturating_mul(LEAD_ROUND_TRIPS)).clamp(MIN_LEAD, MAX_LEAD),
            cwd: path.zip(status(cwd.step)),
            free_fds,
        }))
    }

    pub fn expires_soon(&self) -> bool {
        self.expires <= Instant::now() + self.lead
    }

    /// Extends the life of a manifest that nothing but time could invalidate. This needs only the
    /// service, and waits for it only if the manifest has expired.
    pub fn extend(&mut self, current: &Current, session: &mut Session) -> io::Result<()> {
        let tid = current.thread().home_tid().0;
        let earlier_expiry = self.expires;
        if !session.is_renewing() {
            self.adopt_renewal(current, session);
        }
        if !self.holds(self.version) {
            if let Some(requested) = session.end_renewal(current)? {
                self.expires = requested + LIFETIME;
            }
            self.adopt_renewal(current, session);
            if !self.holds(self.version) {
                session.begin_renewal(tid)?;
                session.end_renewal(current)?;
                self.expires = Instant::now() + LIFETIME;
            }
        }
        // Without the deputy, only the manifest can show that the directory still has its path.
        if self.expires != earlier_expiry && self.complete(&session.manifest, b"").is_err() {
            self.cwd = None;
        }
        if self.expires_soon() && !session.is_renewing() {
            log::trace!("renewing the manifest ahead");
            session.begin_renewal(tid)?;
        }
        Ok(())
    }

    fn adopt_renewal(&mut self, current: &Current, session: &Session) {
        let expires = session.renewed_on_node(current).map(|at| at + LIFETIME);
        if let Some(expires) = expires.filter(|it| *it > self.expires) {
            log::trace!("another host has renewed the manifest");
            self.expires = expires;
        }
    }

    pub fn holds(&self, version: Version) -> bool {
        self.version == version && Instant::now() < self.expires
    }

    /// Makes a relative path absolute.
    pub fn complete(&self, manifest: &Manifest, path: &[u8]) -> Result<Vec<u8>, Gap> {
        let (answer, status) = self.cwd.as_ref().ok_or(Gap(Vec::new()))?;
        let cwd = &answer.output[..answer.output.len() - 1];
        // A mount may hide the working directory.
        match manifest.resolve(cwd, false)? {
            Resolved::Found(node)
                if node.entry.path == cwd
                    && FileStat::parse(&node.entry.stat).version()[1..3]
                        == [status.dev, status.inode] =>
            {
                Ok([cwd, b"/", path].concat())
            }
            _ => Err(Gap(cwd.to_vec())),
        }
    }
}

/// Opens the lowest free fds.
fn ask_free_fds(fetch: &mut Fetch) -> [Step; FREE_FDS] {
    let script = &mut fetch.script;
    let args = [script.input(b"/"), Arg::Word(abi::O_PATH | PAST_WARDEN)];
    std::array::from_fn(|_| script.open(abi::SYS_OPEN, &args))
}
