//! Does without leases on the files of which the guest has copies, while that is cheap.
//!
//! A lease makes another program's nonblocking open fail, unless a root mosd delays it. The warden can
//! watch the file instead. A thread that may have learned of a write then runs only after the warden
//! has confirmed that there was none, which takes a round trip. A guest with many syscalls, and one
//! whose copies pass to a child or another node, therefore gets its leases back.
//!
//! Some files have no lease at all, such as those of other users. They stay watched.

use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::Control;
use super::outage::Leases;
use crate::guest::host::lock;
use crate::migrate::deputy::Meanwhile;
use crate::sys::ids::Pid;
use crate::sys::watchdog;
use crate::wire::ctl_ext::{Copies, FromHostExt, Guard};
use crate::wire::extension::Features;

/// Checks take one part in this many of the time, and that much of `MAX_CREDIT` can be saved up.
const TIME_DIVISOR: u32 = 32;
const MAX_CREDIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A warden that has not announced its features by then is of a release without any.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const GREETING_INTERVAL: Duration = Duration::from_micros(500);
/// Bounds the staleness that a program which makes syscalls could detect with its clock alone.
const MAX_AGE: Duration = Duration::from_millis(250);

/// Changes whenever a thread may have learned something: the counters of its version, and the signals
/// that its deputy has sent. `None` during a request.
type News = Option<((Pid, u64, u64), u64)>;

pub(super) struct CopyChecks {
    guard: Guard,
    /// It has leases that the warden has not refused to replace.
    may_watch: bool,
    /// When the time of all checks so far will have been earned.
    paid_at: Instant,
    /// A file has no lease to get back.
    is_unleased: bool,
    /// The warden has yet to confirm `guard`.
    is_unconfirmed: bool,
    /// What the last check for such a file has covered, and its time.
    checked: Option<(News, Instant)>,
    pub reply: Option<Copies>,
}

impl CopyChecks {
    pub fn new() -> CopyChecks {
        CopyChecks {
            guard: Guard::Lease,
            may_watch: false,
            paid_at: Instant::now(),
            is_unleased: false,
            is_unconfirmed: false,
            checked: None,
            reply: None,
        }
    }

    pub fn on_leases_released(&mut self) {
        if self.is_unleased || self.is_unconfirmed {
            (self.guard, self.is_unleased, self.is_unconfirmed) = (Guard::Lease, false, false);
        }
    }

    /// The warden watches only files that are mapped privately.
    pub fn on_lease_granted(&mut self, is_shared: bool) {
        self.may_watch |= !is_shared;
    }

    /// One stall must not bring the leases back for minutes.
    fn charge(&mut self, start: Instant) {
        let paid_at = self.paid_at.max(start) + start.elapsed() * TIME_DIVISOR;
        self.paid_at = paid_at.min(Instant::now() + 3 * MAX_CREDIT);
    }

    fn is_exhausted(&self) -> bool {
        self.paid_at > Instant::now() + MAX_CREDIT
    }
}

impl Control {
    /// The guest has arrived with shared mappings, which may have no leases.
    pub(crate) fn on_guard_unknown(&mut self) {
        (self.copies.guard, self.copies.is_unconfirmed) = (Guard::Watch, true);
    }

    /// It is about to map a file that has none.
    pub(crate) fn on_watch_granted(&mut self) {
        self.on_guard_unknown();
        self.copies.is_unleased = true;
    }

    /// Data from another host would then send the guest home.
    pub(crate) fn has_unleased_copies(&self) -> bool {
        self.copies.is_unleased && self.has_watched_copies()
    }

    pub(crate) fn has_watched_copies(&self) -> bool {
        self.copies.guard == Guard::Watch && matches!(self.leases, Leases::Held(_))
    }

    /// When [`watch`] has work.
    pub(crate) fn watch_at(&self) -> Option<Instant> {
        let may_watch = self.copies.may_watch
            && self.leases == Leases::Held(None)
            && !self.shares_leases
            && !self.stopped
            && self.warden_has(Features::WATCHES);
        let pause = match self.copies.guard {
            Guard::Watch => MAX_CREDIT,
            Guard::Lease => MAX_CREDIT / 2,
        };
        may_watch.then(|| {
            self.copies
                .paid_at
                .checked_sub(pause)
                .unwrap_or_else(Instant::now)
        })
    }
}

/// Gives up the leases if that is due. No thread may be able to do I/O without its host.
pub(crate) fn watch(control: &Mutex<Control>) -> io::Result<()> {
    let is_due = lock(control)
        .watch_at()
        .is_some_and(|at| at <= Instant::now());
    if is_due {
        lock(control).copies.may_watch = false;
        ask(control, Some(Guard::Watch))?;
    }
    Ok(())
}

/// Like [`check`]. With a file that has no lease, a thread without news runs unchecked, because that
/// cost would have no bound. Data from other hosts would bypass the checks, so `has_ipc` then fails them.
pub(crate) fn check_after(control: &Mutex<Control>, news: News, has_ipc: bool) -> io::Result<()> {
    let mut locked = lock(control);
    if locked.has_unleased_copies() {
        let is_covered =
            |(last, at): (News, Instant)| news.is_some() && last == news && at.elapsed() < MAX_AGE;
        if has_ipc {
            locked.try_send(&FromHostExt::Hold);
            locked.expire_leases();
        } else if locked.copies.checked.is_some_and(is_covered) {
            return Ok(());
        }
        locked.copies.checked = Some((news, Instant::now()));
    }
    drop(locked);
    check(control)
}

/// Call before a thread runs. If a copy may be stale, the guest counts as stopped afterwards.
pub(crate) fn check(control: &Mutex<Control>) -> io::Result<()> {
    let locked = lock(control);
    let is_exhausted = locked.copies.is_exhausted() && !locked.copies.is_unleased;
    let is_watched = locked.has_watched_copies();
    drop(locked);
    match (is_watched, is_exhausted) {
        (false, _) => Ok(()),
        (true, false) => ask(control, None),
        (true, true) => lease(control),
    }
}

/// Call before the copies pass to a child or another node. Returns false if they may be stale.
pub(crate) fn share(control: &Mutex<Control>) -> io::Result<bool> {
    if lock(control).has_watched_copies() {
        ask_for_leases(control)?;
    }
    Ok(lock(control).share_leases())
}

/// Gets the leases back, if all files have one.
pub(crate) fn lease(control: &Mutex<Control>) -> io::Result<()> {
    let is_unleased = lock(control).copies.is_unleased;
    match is_unleased {
        true => Ok(()),
        false => ask_for_leases(control),
    }
}

fn ask_for_leases(control: &Mutex<Control>) -> io::Result<()> {
    lock(control).copies.may_watch = true;
    ask(control, Some(Guard::Lease))
}

/// Returns false if the warden is of a release that leases every file.
fn await_features(control: &Mutex<Control>) -> io::Result<bool> {
    let start = Instant::now();
    while !lock(control).warden_has(Features::EXTENSIONS) && start.elapsed() < GREETING_TIMEOUT {
        control.wait(&[], Some(GREETING_INTERVAL))?;
    }
    let locked = lock(control);
    Ok(locked.warden_has(Features::WATCHES) || locked.copies.is_unleased || !locked.has_warden())
}

fn ask(control: &Mutex<Control>, guard: Option<Guard>) -> io::Result<()> {
    let is_unconfirmed = std::mem::take(&mut lock(control).copies.is_unconfirmed);
    if is_unconfirmed && !await_features(control)? {
        lock(control).copies.guard = Guard::Lease;
        return Ok(());
    }
    let (start, mut locked) = (Instant::now(), lock(control));
    locked.copies.reply = None;
    let is_sent = locked.try_send(&FromHostExt::CheckCopies(guard));
    let [warden, _] = locked.sources();
    while is_sent
        && locked.copies.reply.is_none()
        && locked.sources()[0] == warden
        && locked.has_warden()
        && !watchdog::is_home_unreachable()
    {
        drop(locked);
        let is_ready = control.wait(&[warden.to_read()], Some(POLL_INTERVAL))?[0];
        locked = lock(control);
        locked.serve(|source| is_ready && source == warden);
    }
    locked.copies.charge(start);
    match locked.copies.reply {
        Some(Copies::Guarded(now)) => {
            let is_unleased = locked.copies.is_unleased || guard == Some(Guard::Lease);
            locked.copies.is_unleased = is_unleased && now == Guard::Watch;
            locked.copies.guard = now;
        }
        Some(Copies::Stale) | None => locked.expire_leases(),
    }
    Ok(())
}
