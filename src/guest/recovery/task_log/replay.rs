//! Answers the requests of a recovered worker from its task log, and checks that it repeats itself.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use super::input_set::InputSet;
use super::requests::Signature;
use crate::guest::forward::is_interruption;
use crate::guest::task::{Current, Task, padded};
use crate::image::format::calls::Calls;
use crate::image::store::task_log::{Entry, Kind, Label, RESUMPTION, Resumption};
use crate::migrate::deputy::checked;
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::outage::NETWORK_TIMEOUT;
use crate::sys::run_times::RunTimes;
use crate::sys::stub::stage::journal::{MAX_REPLY, TASK_LOG, TASK_LOG_END};
use crate::sys::stub::stage::request::Transfer;
use crate::sys::timeout::scaled;
use crate::wire::channel::{INLINE_IN, PARKING};
use crate::wire::codec;

/// A task may take this many times as long as it did, plus the network timeout. Waits for a CPU do not count.
const PATIENCE_FACTOR: u32 = 10;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a recovery is given up.
#[derive(Debug, thiserror::Error)]
pub enum Divergence {
    #[error("a repeated task has given another result")]
    Result,
    #[error("{0} has changed since a finished task read it, or no such task has read it")]
    Input(String),
    #[error("a repeated task has behaved differently")]
    Behaviour,
    #[error("a repeated task takes far longer than it did")]
    Duration,
}

/// A request that the program has yet to repeat.
pub struct Expected {
    pub label: Label,
    pub signature: Signature,
    pub value: i64,
    pub output: Vec<u8>,
    /// If it is checked, the inputs since the previous checked one.
    inputs: InputSet,
}

pub struct Replay {
    expected: VecDeque<Expected>,
    /// For how long the program has been on its way to the next request, as of `checked_at`.
    spent: Duration,
    checked_at: Instant,
    wait_ns: u64,
}

impl Replay {
    /// Also returns the length of the log, without what follows the last request that had an effect.
    fn parse(log: &[u8]) -> Option<(Replay, u64)> {
        let (mut expected, mut inputs, mut rest, mut len) = (VecDeque::new(), Vec::new(), log, 0);
        let mut seconds = 0u16;
        while !rest.is_empty() {
            let entry = Entry::take(&mut rest)?;
            seconds = seconds.saturating_add(entry.label.seconds);
            let output = match entry.label.kind {
                Kind::Inputs => {
                    inputs.extend(entry.output);
                    continue;
                }
                // The host has repeated such a request by itself.
                _ if is_interruption(entry.value) => continue,
                Kind::Syscall { .. } => entry.output.to_vec(),
                Kind::Queue { transfers } => {
                    let (transfers, note) = (entry.output)
                        .split_at_checked(transfers as usize * size_of::<Transfer>())?;
                    let (len, note) = note.split_first_chunk()?;
                    let (encoded, read) = note.split_at_checked(usize::from_le_bytes(*len))?;
                    inputs.extend(encoded);
                    [transfers, read].concat()
                }
            };
            expected.push_back(Expected {
                label: Label {
                    seconds: std::mem::take(&mut seconds),
                    ..entry.label
                },
                signature: Signature::unpack(entry.digest),
                value: entry.value,
                output,
                inputs: match entry.label.is_checked {
                    true => InputSet::decode(&std::mem::take(&mut inputs))?,
                    false => InputSet::default(),
                },
            });
            len = log.len() - rest.len();
        }
        let replay = Replay {
            expected,
            spent: Duration::ZERO,
            checked_at: Instant::now(),
            wait_ns: 0,
        };
        Some((replay, len as u64))
    }

    /// Reads the log, which ends at the offset `end` of the journal, and prepares the deputy.
    pub fn load(current: &mut Current, journal: Fd, end: u64) -> io::Result<(Replay, u64)> {
        let log = read_journal(current, journal, TASK_LOG, end.saturating_sub(TASK_LOG))?;
        let (replay, len) = Replay::parse(&log).ok_or(io::ErrorKind::InvalidData)?;
        if TASK_LOG + len < end {
            current.set_stub_word(TASK_LOG_END, TASK_LOG + len)?;
        }
        // Until the program closes these again, the files that it opens must get the fds that they had.
        for fd in replay.expected.iter().filter_map(Expected::closed_fd) {
            current.call_home(abi::SYS_DUP3, [journal.arg(), fd.arg(), abi::O_CLOEXEC])?;
        }
        Ok((replay, len))
    }

    pub fn requests(&self) -> impl Iterator<Item = &Expected> {
        self.expected.iter()
    }

    /// The inputs that the program may have now, or `None` if no other process depends on them.
    pub fn allowed_inputs(&self) -> Option<&InputSet> {
        let next_checked = self.expected.iter().find(|it| it.label.is_checked);
        next_checked.map(|it| &it.inputs)
    }

    /// Returns the reply to a request.
    pub fn answer(&mut self, kind: Kind, digest: u64) -> Result<Expected, Divergence> {
        self.spent = Duration::ZERO;
        match self.expected.pop_front() {
            Some(next) if next.matches(kind, digest) => Ok(next),
            Some(next) if next.label.kind == kind && matches!(kind, Kind::Queue { .. }) => {
                Err(Divergence::Result)
            }
            _ => Err(Divergence::Behaviour),
        }
    }

    pub fn deadline(&self) -> Instant {
        self.checked_at + CHECK_INTERVAL
    }

    /// Call at the deadline. A task may wait for something that happened only the first time.
    pub fn check_duration(&mut self, task: &Task) -> Result<(), Divergence> {
        let now = Instant::now();
        // The host may have been stopped, or have waited for the network.
        let elapsed = (now - std::mem::replace(&mut self.checked_at, now)).min(2 * CHECK_INTERVAL);
        let wait_ns = RunTimes::of_process(task.pid().0, 0).wait_ns;
        let waited = wait_ns.saturating_sub(std::mem::replace(&mut self.wait_ns, wait_ns));
        if !task.is_stopped() {
            self.spent += elapsed.saturating_sub(Duration::from_nanos(waited));
        }
        let seconds = self.expected.front().map_or(0, |it| it.label.seconds);
        let limit = scaled(NETWORK_TIMEOUT) + PATIENCE_FACTOR * Duration::from_secs(seconds.into());
        match self.spent > limit {
            true => Err(Divergence::Duration),
            false => Ok(()),
        }
    }
}

impl Expected {
    pub fn matches(&self, kind: Kind, digest: u64) -> bool {
        self.label.kind == kind && self.signature.digest == digest
    }

    pub fn closed_fd(&self) -> Option<Fd> {
        match self.label.kind {
            Kind::Syscall { nr, subject } if u64::from(nr) == abi::SYS_CLOSE && self.value == 0 => {
                Some(Fd(subject))
            }
            _ => None,
        }
    }
}

/// The record of the mover that has sent this guest, if that has recovered it.
pub fn resumption(current: &mut Current, journal: Fd) -> io::Result<Option<Resumption>> {
    let len = read_journal(current, journal, RESUMPTION, 8)?;
    let Ok(len @ 1..MAX_REPLY) = len.try_into().map(u64::from_le_bytes) else {
        return Ok(None);
    };
    let bytes = read_journal(current, journal, RESUMPTION + 8, len)?;
    let nmigs = current.image().journey.nmigs;
    Ok((codec::decode(&bytes).ok()).filter(|it: &Resumption| it.nmigs + 1 == nmigs))
}

/// Returns less at the end of the file.
fn read_journal(current: &mut Current, journal: Fd, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let left @ 1.. = len - bytes.len() as u64 {
        let count = left.min(PARKING - INLINE_IN);
        let args = padded([journal.arg(), 0, count, offset + bytes.len() as u64]);
        let (result, output) = current
            .deputy()
            .call_out(abi::SYS_PREAD64, args, 1, count)?;
        match result {
            0 => break,
            _ if is_interruption(result) => {}
            _ => bytes.extend(output.iter().take(checked(result)? as usize)),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::channel::{ABORTED, Request};

    const READ: Kind = Kind::Syscall { nr: 0, subject: 3 };

    fn entry(kind: Kind, is_checked: bool, value: i64, output: &[u64]) -> Vec<u8> {
        let (mut request, seconds) = (Request::default(), 1);
        Label {
            kind,
            is_checked,
            seconds,
        }
        .attach(&mut request, 7);
        let header = [
            request.args[4],
            request.args[5],
            value as u64,
            8 * output.len() as u64,
        ];
        header
            .iter()
            .chain(output)
            .flat_map(|it| it.to_le_bytes())
            .collect()
    }

    #[test]
    fn inputs_belong_to_the_next_checked_request_that_had_an_effect() {
        let queue = Kind::Queue { transfers: 1 };
        let complete = [
            entry(queue, false, 0, &[[0; 10].as_slice(), &[0, 99]].concat()),
            entry(Kind::Inputs, false, 0, &[1]),
            entry(READ, true, ABORTED, &[]),
            entry(queue, true, 0, &[[0; 10].as_slice(), &[8, 2]].concat()),
            entry(READ, false, 0, &[]),
        ]
        .concat();
        let log = [
            complete.clone(),
            entry(Kind::Inputs, false, 0, &[3]),
            entry(READ, true, ABORTED, &[]),
        ]
        .concat();
        let (mut replay, len) = Replay::parse(&log).unwrap();
        assert_eq!(len, complete.len() as u64);
        let inputs = replay.allowed_inputs().unwrap();
        assert_eq!(
            [1, 2, 3].map(|it| inputs.has_digest(it)),
            [true, true, false]
        );
        assert_eq!(
            replay.answer(queue, 7).unwrap().output[80..],
            99u64.to_le_bytes()
        );
        assert_eq!(replay.answer(queue, 7).unwrap().output.len(), 80);
        assert_eq!(replay.allowed_inputs(), None);
        assert!(matches!(replay.answer(READ, 8), Err(Divergence::Behaviour)));
        assert!(Replay::parse(&log[..log.len() - 1]).is_none());
    }
}
