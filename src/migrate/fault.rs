//! Named fault points: `MOS_FAULT=NAME` makes that point fail, `MOS_FAULT=NAME:die` ends the process there without clean-up, and
//! `MOS_FAULT=NAME:die~US` at some moment within so many microseconds from there on, and `MOS_FAULT=NAME:stop` stops it there, once,
//! until `SIGCONT`. `MOS_FAULT=NAME:wait` blocks only that thread, until the file `resume` exists in its node's root.
//! `MOS_FAULT=WHO/NAME` arms it only in processes of that name (`mos-host`, `mos-mover`), or of the node with that root directory.
//! Commas separate several points.
//! Tests fire them one by one; each must end with exactly one live copy of the program.

use std::io;
use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::Duration;

use crate::sys::{abi, process};

/// Every point, in the order of a migration: sender's, receiver's.
pub const POINTS: &[&str] = &[
    "source.connect",
    "source.offer",
    "source.watch",
    "source.files",
    "source.round",
    "source.stop",
    "source.stub",
    "source.sent",
    "source.errand",
    "source.inner",
    "source.meta",
    "source.pages",
    "source.built",
    "source.channel",
    "source.switch",
    "source.started",
    "target.verdict",
    "target.ctl",
    "target.round",
    "target.meta",
    "target.build",
    "target.pages",
    "target.ready",
    "target.channel",
    "target.take",
    "target.start",
    "target.running",
    "target.prepared",
    "target.landed",
    "target.sent",
    "target.masked",
    "target.called",
];

/// Those of memory that comes when the process runs already, behind all others.
pub const LATE_POINTS: &[&str] = &["source.late", "source.push", "target.late", "target.filled"];

/// Those of freezing and of going on, likewise in order.
pub const FREEZE_POINTS: &[&str] = &[
    "freeze.file",
    "freeze.image",
    "freeze.park",
    "freeze.sent",
    "freeze.parked",
    "freeze.drop",
    "thaw.begin",
    "thaw.pages",
    "thaw.resume",
];

/// Those of a fork away from home, which fails then, and of a program that is to take a guest's place, which runs at home then.
pub const FAMILY_POINTS: &[&str] = &["fork.home", "fork.here", "exec.image", "exec.built"];

/// Points of earlier releases, which mos no longer reaches.
pub const YOUNG_POINTS: &[&str] = &["young.ready", "young.image", "young.built"];

/// Those of the transfer of inherited memory and of libraries, before the image.
const SHARING_POINTS: &[&str] = &[
    "inherited.send",
    "inherited.receive",
    "inherited.forked",
    "libraries.send",
    "libraries.receive",
];

/// The handover is final, but the previous owner's channels are still open.
pub(crate) const OWNED_POINT: &str = "target.owned";

/// The target has closed the previous owner's channels.
pub const RELEASED_POINT: &str = "target.released";

/// The deputy has a userfaultfd open, for the pages that its host is about to stash; the warden has
/// registered those pages with it.
pub(crate) const STASH_OPEN_POINT: &str = "stash.opened";
pub(crate) const STASH_POINT: &str = "stash.registered";

/// The deputy has mapped the undo list, which the stub does not know yet.
pub(crate) const UNDO_LIST_POINT: &str = "rollback.list";

/// A provisional child is about to get its first recovery point; a logged batch of stores has been made;
/// an effect without a point has been made.
pub(crate) const CHILD_POINT: &str = "recovery.child";
pub(crate) const BATCH_POINT: &str = "recovery.batch";
pub(crate) const GAP_POINT: &str = "recovery.gap";

/// A mover is about to report the outcome of a recovery.
pub(crate) const RECOVERED_POINT: &str = "recovery.outcome";

/// A later recovery point that could be omitted is about to be stored. A failure makes it too expensive.
pub(crate) const OMISSIBLE_POINT: &str = "recovery.omissible";

/// The deputy has an fd that nothing owns yet: a journal, or the channel of a new thread or child.
pub(crate) const JOURNAL_POINT: &str = "recovery.journal";
pub(crate) const CHANNEL_POINT: &str = "recovery.channel";

/// The warden is about to interrupt a deputy for its host. A failure skips the interruption.
pub(crate) const INTERRUPT_POINT: &str = "warden.interrupt";
/// The same on the thread that does it.
pub(crate) const INTERRUPTER_POINT: &str = "warden.interrupter";

/// The warden checks a remote process. A failure closes its control connection.
pub(crate) const CONTROL_POINT: &str = "warden.control";

/// The link of a shortcut breaks, with bytes on it.
pub const LINK_POINT: &str = "shortcut.link";

/// Those of a checkpoint, and of going on from one.
pub const SAVE_POINTS: &[&str] = &[
    "save.file",
    "save.round",
    "save.image",
    "save.read",
    "save.rest",
    "save.written",
    "restart.begin",
    "restart.memory",
];

struct Armed {
    name: String,
    action: Action,
}

#[derive(Clone, Copy)]
enum Action {
    Fail,
    Die,
    Stop,
    Wait,
    DieWithin(Duration),
}

impl Action {
    fn parse(text: &str) -> Action {
        let within = text.strip_prefix("die~").and_then(|us| us.parse().ok());
        match (text, within) {
            (_, Some(us)) => Action::DieWithin(Duration::from_micros(us)),
            ("die", _) => Action::Die,
            ("stop", _) => Action::Stop,
            ("wait", _) => Action::Wait,
            _ => Action::Fail,
        }
    }
}

fn armed() -> &'static [Armed] {
    static ARMED: OnceLock<Vec<Armed>> = OnceLock::new();
    let parse = |value: &str| {
        let value = match value.split_once('/') {
            Some((who, value)) if is_us(who) => value,
            Some(_) => return None,
            None => value,
        };
        let (name, action) = value.split_once(':').unwrap_or((value, "fail"));
        Some(Armed {
            name: name.to_owned(),
            action: Action::parse(action),
        })
    };
    ARMED.get_or_init(|| {
        let all = std::env::var("MOS_FAULT").unwrap_or_default();
        all.split_terminator(',').filter_map(parse).collect()
    })
}

fn is_us(who: &str) -> bool {
    let name = std::env::args_os().next();
    let root = std::env::var_os("MOSIX_ROOT").map(PathBuf::from);
    name.is_some_and(|name| name == *who) || root.is_some_and(|root| root.ends_with(who))
}

/// Fails (or ends the process) when this point is armed.
pub fn point(name: &'static str) -> io::Result<()> {
    debug_assert!(
        [
            POINTS,
            FAMILY_POINTS,
            YOUNG_POINTS,
            SHARING_POINTS,
            FREEZE_POINTS,
            LATE_POINTS,
            SAVE_POINTS,
            &[
                LINK_POINT,
                OWNED_POINT,
                RELEASED_POINT,
                STASH_OPEN_POINT,
                STASH_POINT,
                UNDO_LIST_POINT,
                CHILD_POINT,
                BATCH_POINT,
                GAP_POINT,
                RECOVERED_POINT,
                OMISSIBLE_POINT,
                JOURNAL_POINT,
                CHANNEL_POINT,
                INTERRUPT_POINT,
                INTERRUPTER_POINT,
                CONTROL_POINT
            ]
        ]
        .iter()
        .any(|points| points.contains(&name)),
        "fault point {name} is not listed"
    );
    let Some(fault) = armed().iter().find(|fault| fault.name == name) else {
        return Ok(());
    };
    log::info!("fault point {name}");
    match fault.action {
        Action::Fail => Err(io::Error::other(format!("fault injected at {name}"))),
        Action::Die => std::process::abort(),
        Action::Stop => {
            static ONCE: Once = Once::new();
            ONCE.call_once(stop);
            Ok(())
        }
        Action::Wait => {
            let root = PathBuf::from(std::env::var_os("MOSIX_ROOT").unwrap_or_default());
            while !root.join("resume").exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        }
        Action::DieWithin(time) => die_within(time),
    }
}

/// Until somebody has it go on.
fn stop() {
    // If another thread took the signal, this one could run past the point.
    let _ = process::tgkill(process::pid(), process::gettid(), abi::SIGSTOP);
}

/// Kills this process at some moment from now on.
fn die_within(time: Duration) -> io::Result<()> {
    let mut chance = [0; 4];
    process::random(&mut chance)?;
    let part = f64::from(u32::from_le_bytes(chance)) / f64::from(u32::MAX);
    std::thread::Builder::new().spawn(move || {
        std::thread::sleep(time.mul_f64(part));
        process::kill(std::process::id() as i32, abi::SIGKILL)
    })?;
    Ok(())
}
