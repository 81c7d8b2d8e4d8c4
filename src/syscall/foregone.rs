//! Calls whose result is foregone: it follows from what earlier calls have given, so nobody need wait for home to tell it. Shells make them by the
//! dozen around each command.

use super::table;
use crate::sys::abi;

/// Any file system lets a position be so far from the beginning.
const NEAR: u64 = i32::MAX as u64;
const FIONCLEX: u32 = 0x5450;
const FIOCLEX: u32 = 0x5451;

/// What calls have shown of a descriptor that is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// Whether it is closed when a program is executed.
    pub cloexec: Option<bool>,
    /// Then its `close` has no error to tell.
    pub is_pipe: bool,
    /// It is a file that is only read, and whose position has been set.
    pub seeks: bool,
}

/// How a call is answered without home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foregone {
    /// It changes nothing.
    Tells(i64),
    /// Home still has to make it, before any other.
    Gives(i64),
}

/// What else is known when a call is made.
#[derive(Clone, Copy, Debug, Default)]
pub struct Around {
    /// Its descriptor was opened and copied just now: its `close` has no error to tell.
    pub is_just_copied: bool,
    /// Numbers below this one are within the limit of open files.
    pub allowed: u32,
}

/// Of a call whose first argument is a descriptor that has `shown` this.
pub fn of_descriptor(nr: u64, args: &[u64; 6], shown: Shown, around: Around) -> Option<Foregone> {
    let [fd, second, third, ..] = *args;
    match nr {
        abi::SYS_CLOSE if shown.is_pipe || around.is_just_copied => Some(Foregone::Gives(0)),
        abi::SYS_DUP2 if second < around.allowed.into() && second as i32 != fd as i32 => {
            Some(Foregone::Gives(second as i64))
        }
        abi::SYS_FCNTL if second == abi::F_GETFD => Some(Foregone::Tells(shown.cloexec?.into())),
        abi::SYS_FCNTL if second == abi::F_SETFD => Some(Foregone::Gives(0)),
        abi::SYS_IOCTL if shown.is_pipe && second == abi::TCGETS => {
            Some(Foregone::Tells((-libc::ENOTTY).into()))
        }
        abi::SYS_LSEEK if shown.is_pipe && third == abi::SEEK_CUR => {
            Some(Foregone::Tells((-libc::ESPIPE).into()))
        }
        abi::SYS_LSEEK if shown.seeks && third == abi::SEEK_SET && second <= NEAR => {
            Some(Foregone::Gives(second as i64))
        }
        _ => None,
    }
}

/// What a call that has succeeded shows of the descriptor that is its first argument; `None`: not even that it is open.
pub fn shows(nr: u64, args: &[u64; 6], result: i64, before: Option<Shown>) -> Option<Shown> {
    let is = before.unwrap_or_default();
    // The kernel looks at the lower half only.
    let (what, with) = (args[1] as u32, |cloexec| Shown { cloexec, ..is });
    Some(match nr {
        abi::SYS_CLOSE => return None,
        abi::SYS_FCNTL if u64::from(what) == abi::F_GETFD => with(Some(result != 0)),
        abi::SYS_FCNTL if u64::from(what) == abi::F_SETFD => {
            with(Some(args[2] & abi::FD_CLOEXEC != 0))
        }
        abi::SYS_FCNTL | abi::SYS_DUP2 => is,
        abi::SYS_IOCTL if matches!(what, FIOCLEX | FIONCLEX) => with(Some(what == FIOCLEX)),
        _ => return before,
    })
}

/// What is known of the descriptor that a call has made as a copy of one that has `shown` this.
pub fn copy(nr: u64, args: &[u64; 6], shown: Option<Shown>) -> Shown {
    let cloexec = match nr {
        abi::SYS_DUP3 => args[2] & abi::O_CLOEXEC != 0,
        abi::SYS_FCNTL => args[1] == abi::F_DUPFD_CLOEXEC,
        _ => false,
    };
    match shown.is_some_and(|shown| shown.is_pipe) {
        true => pipe(cloexec),
        false => Shown {
            cloexec: Some(cloexec),
            ..Shown::default()
        },
    }
}

/// An end of a new pipe.
pub fn pipe(cloexec: bool) -> Shown {
    Shown {
        cloexec: Some(cloexec),
        is_pipe: true,
        seeks: false,
    }
}

/// Calls that tell who a process is, which only it can change.
pub const IDS: [u64; 4] = [
    abi::SYS_GETUID,
    abi::SYS_GETGID,
    abi::SYS_GETEUID,
    abi::SYS_GETEGID,
];

/// Whether a call may change what these tell.
pub fn changes_ids(nr: u64) -> bool {
    let sets = |name: &str| name.starts_with("set") && name.ends_with("id");
    table::find(nr).is_some_and(|row| sets(row.name) && !matches!(row.name, "setpgid" | "setsid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(given: [u64; 3]) -> [u64; 6] {
        [given[0], given[1], given[2], 0, 0, 0]
    }

    #[test]
    fn only_what_cannot_fail_is_foregone() {
        let open = Shown::default();
        let around = Around {
            is_just_copied: false,
            allowed: 4,
        };
        let of = |nr, given, shown| of_descriptor(nr, &args(given), shown, around);
        assert_eq!(of(abi::SYS_CLOSE, [3, 0, 0], open), None);
        assert_eq!(of(abi::SYS_DUP2, [3, 1, 0], open), Some(Foregone::Gives(1)));
        assert_eq!(of(abi::SYS_DUP2, [3, 4, 0], open), None);
        assert_eq!(of(abi::SYS_FCNTL, [3, abi::F_GETFD, 0], open), None);
        let copied = copy(abi::SYS_DUP, &[0; 6], Some(pipe(true)));
        assert_eq!(copied.cloexec, Some(false));
        assert_eq!(
            of(abi::SYS_CLOSE, [3, 0, 0], copied),
            Some(Foregone::Gives(0))
        );
        let file = Shown {
            seeks: true,
            ..open
        };
        assert_eq!(of(abi::SYS_LSEEK, [3, 9, 0], open), None);
        assert_eq!(
            of(abi::SYS_LSEEK, [3, 9, 0], file),
            Some(Foregone::Gives(9))
        );
        assert_eq!(of(abi::SYS_LSEEK, [3, 9, abi::SEEK_CUR], file), None);
        assert_eq!(of(abi::SYS_LSEEK, [3, -1i64 as u64, 0], file), None);
    }

    #[test]
    fn all_calls_that_set_ids_are_known() {
        let rows = table::rows();
        let sets = rows.iter().filter(|row| changes_ids(row.nr.into()));
        let mut names: Vec<&str> = sets.map(|row| row.name).collect();
        names.sort_unstable();
        let expected = "setfsgid setfsuid setgid setregid setresgid setresuid setreuid setuid";
        assert_eq!(names.join(" "), expected);
    }
}
