//! Why a process was not moved, frozen or saved. It runs on where it was.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use crate::sys::errno::is_gone;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// For people: no decision depends on these words.
    pub why: String,
    #[serde(default)]
    pub retry: Retry,
}

/// When the same order is worth another try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retry {
    /// Not before the process, a node or its configuration has changed.
    #[default]
    AfterChange,
    /// The order came at a bad moment.
    Soon,
}

impl Refusal {
    /// For a reason that holds until something changes.
    pub fn lasting(why: impl fmt::Display) -> Refusal {
        Refusal {
            why: why.to_string(),
            retry: Retry::AfterChange,
        }
    }

    /// For a reason that goes away by itself.
    pub fn passing(why: impl fmt::Display) -> Refusal {
        Refusal {
            why: why.to_string(),
            retry: Retry::Soon,
        }
    }

    /// The same, said of one process among several.
    #[must_use]
    pub fn of_process(self, pid: i32) -> Refusal {
        let why = format!("process {pid}: {}", self.why);
        Refusal { why, ..self }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Refusal {}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        match error.kind() {
            _ if is_gone(&error) => {
                Refusal::passing("the process or one of its threads was exiting")
            }
            UnexpectedEof | ConnectionReset | BrokenPipe => {
                Refusal::lasting("the connection was lost")
            }
            WouldBlock | TimedOut => Refusal::lasting("the other node does not respond"),
            _ => error.downcast().unwrap_or_else(Refusal::lasting),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_its_kind_inside_an_error() {
        let busy = Refusal::passing("busy");
        assert_eq!(Refusal::from(io::Error::other(busy.clone())), busy);
        assert_eq!(
            Refusal::from(io::Error::other("no")),
            Refusal::lasting("no")
        );
    }
}
