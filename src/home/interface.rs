//! The program interface: "files" of `/proc/self` that exist only for programs under mosrun (manual, mosix(7)).

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::sys::abi::{EINVAL, ENOENT};
use crate::wire::control::Target;

/// What a program asks by opening one of the names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// A number that is there already: the value of the open.
    Value(i64),
    /// The open fails with this errno.
    Fail(i32),
    /// Move the caller; the open returns 0 when it is there, and fails otherwise.
    Migrate(Wanted),
    /// A readable text: the reason why the process cannot move.
    CannotMove,
    /// Whether `chkexit` terminated this child of the caller, or one of its descendants.
    CheckpointExit(i32),
    /// The caller leaves MOSIX's care (mosnative), or is in it again (mosrun).
    Native(bool),
    /// Take a checkpoint; the open returns its number if it is for reading, too, and otherwise 0.
    Save,
    /// The number of the next checkpoint.
    NextSave,
    /// The name of those to come is at this address.
    NameSaves(u64),
    /// mosrun is to become what a checkpoint holds: the file's descriptor, and one by which it is told why it has not.
    Restart { file: i32, answer: i32 },
    /// It is to go to this node then.
    RestartAt(Ipv4Addr),
}

/// Where a program wants to go: as it wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    Known(Target),
    /// A node number or an address in host order, to be looked up.
    Number(u32),
}

/// What the interface can read and change of one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub locked: bool,
    pub freezable: bool,
    pub needmem: u32,
    /// What becomes of calls that only home can make.
    pub unsupported: u32,
    pub cpujob: bool,
    /// Fraction of 10000 per second.
    pub decay: u32,
    /// How often its statistics were to be forgotten.
    pub cleared: u32,
    pub sigmig: u32,
    pub nmigs: u32,
    /// After how many checkpoints their names are taken again; 0: never.
    pub checkpoint_limit: u32,
    /// Minutes between checkpoints that are taken without order; 0: none are.
    pub checkpoint_interval: u32,
    /// They are of all that the process has made, too.
    pub checkpoint_tree: bool,
    /// How they are called; `None`: by the process's number.
    pub checkpoint_file: Option<String>,
    /// How many there have been.
    pub checkpoints: u32,
    /// It goes on at home if the node dies that it is at.
    pub survives: bool,
    /// The user chose a start node, so `execve` does not return the process home.
    pub keeps_node: bool,
}

impl Settings {
    /// What children inherit.
    pub fn without_checkpoints(&self) -> Settings {
        self.with_checkpoints_of(&Settings::default())
    }

    pub(crate) fn with_checkpoints_of(&self, other: &Settings) -> Settings {
        Settings {
            checkpoint_limit: other.checkpoint_limit,
            checkpoint_interval: other.checkpoint_interval,
            checkpoint_tree: other.checkpoint_tree,
            checkpoint_file: other.checkpoint_file.clone(),
            checkpoints: other.checkpoints,
            ..self.clone()
        }
    }
}

/// Values of `Settings::unsupported` (manual, `/proc/self/unsupportok`): the program is killed, or the call fails with `ENOSYS`, which may be
/// reported. The last one is not of MOSIX: the process goes home and makes the call.
pub const KILLS: u32 = 0;
pub const REPORTED: u32 = 2;
pub const DONE_AT_HOME: u32 = crate::syscall::strict::DONE_AT_HOME;

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            locked: false,
            freezable: true,
            needmem: 0,
            unsupported: DONE_AT_HOME,
            cpujob: false,
            decay: 9976,
            cleared: 0,
            sigmig: 0,
            nmigs: 0,
            checkpoint_limit: 0,
            checkpoint_interval: 0,
            checkpoint_tree: false,
            checkpoint_file: None,
            checkpoints: 0,
            survives: false,
            keeps_node: false,
        }
    }
}

/// By this mosrun finds that it is in a tree already. It is the only name that programs of mosnative find, too.
pub const INSIDE: &str = "mosrun";

/// By this mosrun finds whether a directory is private to the tree already: its name is at the address that is the value.
pub const PRIVATE: &str = "mosprivate";

/// By this mosrun becomes what a checkpoint holds.
pub const RESTART: &str = "mosrestart";

/// A file that is there for programs under mosrun alone: of which priority processes are that may come to this node now.
pub const PRIORITY: &[u8] = b"/proc/mosix/priority";

/// Whether the path is of the form `/proc/self/NAME` or `/proc/PID/NAME`, or that of another file of the interface.
pub fn may_name(path: &[u8]) -> bool {
    let of_process = |(who, _): (&str, &str)| who == "self" || who.parse::<i32>().is_ok();
    path == PRIORITY || parts(path).is_some_and(of_process)
}

/// The part after `/proc/self/` (or the caller's own `/proc/PID/`), if the path is of that form.
pub fn name_of(path: &[u8], pid: i32) -> Option<&str> {
    let (who, name) = parts(path)?;
    (who == "self" || who.parse() == Ok(pid)).then_some(name)
}

fn parts(path: &[u8]) -> Option<(&str, &str)> {
    let (who, name) = std::str::from_utf8(path)
        .ok()?
        .strip_prefix("/proc/")?
        .split_once('/')?;
    (!name.contains('/')).then_some((who, name))
}

/// Serves one open; `None` when the name is not of the interface. `mode` is the access mode (0 read, 1 write, 2 both), `value`
/// the third argument, `whereami` the node that the caller runs at (0: home).
pub fn serve(
    settings: &mut Settings,
    name: &str,
    mode: u32,
    value: i64,
    whereami: u32,
) -> Option<Ask> {
    // Of what programs pass as a number, the kernel's side is not defined beyond an `int`.
    let (whole, value) = (value as u64, i64::from(value as i32));
    let answer = match name {
        "migrate" => migrate(mode, value),
        "whereami" => read_only(mode, i64::from(whereami)),
        "nmigs" => read_only(mode, i64::from(settings.nmigs)),
        "lock" => flag(&mut settings.locked, mode, value),
        "freezable" => flag(&mut settings.freezable, mode, value),
        "cpujob" => flag(&mut settings.cpujob, mode, value),
        "needmem" => number(&mut settings.needmem, mode, value, 262_143),
        "unsupportok" => number(&mut settings.unsupported, mode, value, DONE_AT_HOME),
        "decayrate" => number(&mut settings.decay, mode, value, 10_000),
        "sigmig" => number(&mut settings.sigmig, mode, value, 64),
        "checkpoint" if mode == 0 => Ask::NextSave,
        "checkpoint" => Ask::Save,
        "checkpointfile" if mode == 1 => Ask::NameSaves(whole),
        "checkpointfile" => Ask::Fail(EINVAL),
        RESTART if mode == 2 => Ask::RestartAt(Ipv4Addr::from(whole as u32)),
        RESTART if mode == 1 => Ask::Restart {
            file: whole as i32,
            answer: (whole >> 32) as i32,
        },
        "survives" => flag(&mut settings.survives, mode, value),
        "checkpointtree" => flag(&mut settings.checkpoint_tree, mode, value),
        "checkpointlimit" => number(&mut settings.checkpoint_limit, mode, value, 10_000_000),
        "checkpointinterval" => number(&mut settings.checkpoint_interval, mode, value, 10_000_000),
        "clear" if mode != 0 => {
            settings.cleared = settings.cleared.wrapping_add(1);
            Ask::Value(0)
        }
        "clear" => Ask::Fail(EINVAL),
        "moschkexit" => Ask::CheckpointExit(value as i32),
        "moskeepnode" => flag(&mut settings.keeps_node, mode, value),
        "cantmove" => Ask::CannotMove,
        "mosnative" => Ask::Native(true),
        INSIDE => Ask::Native(false),
        _ => return None,
    };
    Some(answer)
}

fn read_only(mode: u32, value: i64) -> Ask {
    if mode == 0 {
        Ask::Value(value)
    } else {
        Ask::Fail(EINVAL)
    }
}

fn migrate(mode: u32, value: i64) -> Ask {
    if mode == 0 {
        return Ask::Fail(EINVAL);
    }
    Ask::Migrate(match value as u32 {
        0 => Wanted::Known(Target::Home),
        u32::MAX => Wanted::Known(Target::Best),
        number => Wanted::Number(number),
    })
}

fn flag(field: &mut bool, mode: u32, value: i64) -> Ask {
    let mut number_field = u32::from(*field);
    let answer = number(&mut number_field, mode, value, 1);
    *field = number_field == 1;
    answer
}

fn number(field: &mut u32, mode: u32, value: i64, most: u32) -> Ask {
    let old = i64::from(*field);
    if mode == 0 {
        return Ask::Value(old);
    }
    match u32::try_from(value) {
        Ok(new) if new <= most => {
            *field = new;
            Ask::Value(if mode == 2 { old } else { 0 })
        }
        _ => Ask::Fail(EINVAL),
    }
}

/// The errno of a name that exists but cannot be served now.
pub const NOT_THERE: i32 = ENOENT;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_of_self_or_of_the_caller() {
        assert_eq!(name_of(b"/proc/self/migrate", 7), Some("migrate"));
        assert_eq!(name_of(b"/proc/7/lock", 7), Some("lock"));
        assert_eq!(name_of(b"/proc/8/lock", 7), None);
        assert_eq!(name_of(b"/etc/passwd", 7), None);
        assert!(may_name(b"/proc/self/migrate") && may_name(b"/proc/8/lock"));
        assert!(!may_name(b"/proc/sys/kernel") && !may_name(b"/proc/self/task/9/stat"));
    }

    #[test]
    fn write_and_exchange_differ_in_their_value() {
        let mut settings = Settings::default();
        assert_eq!(
            serve(&mut settings, "needmem", 1, 5, 0),
            Some(Ask::Value(0))
        );
        assert_eq!(
            serve(&mut settings, "needmem", 2, 9, 0),
            Some(Ask::Value(5))
        );
        assert_eq!(
            serve(&mut settings, "needmem", 0, 0, 0),
            Some(Ask::Value(9))
        );
        assert_eq!(
            serve(&mut settings, "needmem", 1, 262_144, 0),
            Some(Ask::Fail(EINVAL))
        );
    }

    #[test]
    fn statistics_are_forgotten_by_a_write() {
        let mut settings = Settings::default();
        assert_eq!(
            serve(&mut settings, "clear", 0, 1, 0),
            Some(Ask::Fail(EINVAL))
        );
        assert_eq!(settings.cleared, 0);
        assert_eq!(serve(&mut settings, "clear", 1, 1, 0), Some(Ask::Value(0)));
        assert_eq!(settings.cleared, 1);
    }

    #[test]
    fn migrate_takes_home_best_and_numbers() {
        let mut settings = Settings::default();
        let mut ask = |value| serve(&mut settings, "migrate", 1, value, 0);
        assert_eq!(ask(0), Some(Ask::Migrate(Wanted::Known(Target::Home))));
        assert_eq!(ask(-1), Some(Ask::Migrate(Wanted::Known(Target::Best))));
        assert_eq!(
            ask(0x7f00_0001),
            Some(Ask::Migrate(Wanted::Number(0x7f00_0001)))
        );
    }
}
