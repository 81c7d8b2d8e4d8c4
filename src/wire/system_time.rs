//! How a host and a warden exchange the system part of remote CPU time.
//!
//! Other messages carry only totals, and a warden closes a connection on an unknown message. A host
//! therefore has its deputy open a pseudo-file, which an older warden answers with `ENOENT`. The
//! file's name is an [`Account`]. A third argument of 0 reads the account; any other value reports
//! that many nanoseconds.

/// In the thread list of `FromHost::Left`, the tid of an entry with the system time that the host
/// has not reported yet. A killed process has no deputy to report it.
pub const UNREPORTED: i32 = -1;

/// Whose system time is meant, relative to the deputy's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Account {
    Process,
    Thread(i32),
    /// All reaped children. A report is added to this account; it replaces any other.
    Children,
    /// One child, with the children that it has reaped.
    Child(i32),
}

impl Account {
    /// The name of the pseudo-file in `/proc/self`.
    pub fn name(self) -> String {
        match self {
            Account::Process => "stime.process".to_owned(),
            Account::Thread(tid) => format!("stime.thread.{tid}"),
            Account::Children => "stime.children".to_owned(),
            Account::Child(pid) => format!("stime.child.{pid}"),
        }
    }

    pub fn parse(name: &str) -> Option<Account> {
        let name = name.strip_prefix("stime.")?;
        match name.split_once('.').unwrap_or((name, "")) {
            ("process", "") => Some(Account::Process),
            ("thread", tid) => tid.parse().ok().map(Account::Thread),
            ("children", "") => Some(Account::Children),
            ("child", pid) => pid.parse().ok().map(Account::Child),
            _ => None,
        }
    }
}
