//! The options for the cluster-wide queue: `-q`, `-Q`, `-P`, `-J`, `-D` and those in [`long`].

mod detach;
mod feasible;
mod long;
mod retry;
mod wait;

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use crate::wire::queue::ext::Terms;
use crate::wire::queue::{Allowed, JobId, Mode, Ticket};
use clap::Arg;

use super::wanted::Mistake;
use crate::applets::common::{flag, value};
pub use retry::Retries;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueOptions {
    mode: Mode,
    priority: Option<u16>,
    processes: Option<u16>,
    expected_seconds: Option<u32>,
    id: Option<JobId>,
    /// `-h` was given. `Location::Home` alone does not tell, because it is also the default.
    wants_home: bool,
    threads: Option<u16>,
    terms: Terms,
    retries: u16,
    detaches: bool,
    output: Option<PathBuf>,
    /// With the pid that it is for: each line of `-S` needs its own.
    ticket: Option<(i32, Ticket)>,
    /// The node that was last reserved, if the job could not use it.
    declined: Option<Ipv4Addr>,
}

/// The rest of the current word, and the remaining words.
type Unparsed<'w, 'a> = (&'w [u8], &'a [OsString]);

/// Where a job can run.
pub struct Placement {
    /// Nodes are given by `NodeInfo::name`.
    pub allowed: Allowed,
    /// The job's processes cannot migrate away from the node on which it starts.
    pub single_node: bool,
}

impl QueueOptions {
    pub fn is_queued(&self) -> bool {
        self.mode != Mode::Unqueued
    }

    /// Parses `letter` if it is a queue option.
    pub fn parse<'w, 'a>(
        &mut self,
        letter: u8,
        attached: &'w [u8],
        after: &'a [OsString],
    ) -> Result<Option<Unparsed<'w, 'a>>, Mistake> {
        let invalid =
            |text: &str, why: &str| Mistake(format!("-{}{text}: {why}", char::from(letter)));
        match letter {
            b'q' | b'Q' => {
                self.mode = if letter == b'q' {
                    Mode::Required
                } else {
                    Mode::Optional
                };
                let digits = attached
                    .iter()
                    .take_while(|it| matches!(it, b'0'..=b'9' | b'-'));
                let (digits, rest) = attached.split_at(digits.count());
                if !digits.is_empty() {
                    let text = String::from_utf8_lossy(digits);
                    let invalid = |_| invalid(&text, "the priority must be from 0 to 65535");
                    self.priority = Some(text.parse().map_err(invalid)?);
                }
                Ok(Some((rest, after)))
            }
            b'P' | b'J' | b'D' => {
                let (text, after) = match (attached, after) {
                    ([], [next, after @ ..]) => (next.to_string_lossy(), after),
                    _ => (String::from_utf8_lossy(attached), after),
                };
                self.set(letter, &text)
                    .map_err(|why| invalid(&text, &why))?;
                Ok(Some((&[], after)))
            }
            _ => {
                self.wants_home |= letter == b'h';
                Ok(None)
            }
        }
    }

    fn set(&mut self, letter: u8, text: &str) -> Result<(), String> {
        match letter {
            b'J' => self.id = Some(text.parse()?),
            b'P' => {
                let count = text.parse().ok().filter(|count| *count > 0);
                self.processes =
                    Some(count.ok_or("the number of processes must be from 1 to 65535")?);
            }
            _ => {
                let form =
                    "expected a duration of the form [[DAYS:]HOURS:]MINUTES, at least one minute";
                self.expected_seconds = Some(seconds(text).ok_or(form)?);
            }
        }
        Ok(())
    }

    pub fn help() -> impl Iterator<Item = Arg> {
        [
            flag(
                "q",
                "Wait for free CPUs and memory; -qPRI sets the priority (default 50, lowest first)",
            ),
            flag("Q", "Like -q, but start anyway if the queue is unavailable"),
            value(
                "P",
                "NUMBER",
                "With -q: reserve CPUs and memory for NUMBER processes",
            ),
            value(
                "D",
                "DD:HH:MM",
                "With -q: expected duration; short jobs may then start earlier",
            ),
            value(
                "J",
                "ID",
                "Set a job ID for mosq, mosps, moskillall and mosmigrate",
            ),
        ]
        .into_iter()
        .chain(long::help())
    }
}

fn seconds(duration: &str) -> Option<u32> {
    let mut units = [60, 3600, 86_400].into_iter();
    let add = |sum: u32, field: &str| {
        sum.checked_add(field.parse::<u32>().ok()?.checked_mul(units.next()?)?)
    };
    duration.rsplit(':').try_fold(0, add).filter(|sum| *sum > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_options_may_follow_the_priority() {
        let mut options = QueueOptions::default();
        assert_eq!(
            options.parse(b'Q', b"70bL", &[]),
            Ok(Some((&b"bL"[..], &[][..])))
        );
        assert_eq!((options.mode, options.priority), (Mode::Optional, Some(70)));
    }

    #[test]
    fn durations_have_up_to_three_fields() {
        assert_eq!(
            ["90", "2:30", "01:00:01"].map(seconds),
            [5400, 9000, 86_460].map(Some)
        );
    }

    #[test]
    fn invalid_values_are_refused() {
        for word in "q65536 q-1 P0 P65536 P Jx J-1 D0 D1: D1:1:1:1 D99999:0:0".split(' ') {
            let (letter, attached) = word.as_bytes().split_first().unwrap();
            assert!(
                QueueOptions::default()
                    .parse(*letter, attached, &[])
                    .is_err(),
                "{word}"
            );
        }
    }
}
