//! Deferred writes to regular files, in batches. One batch can be in flight while the next is filled.
//!
//! Every other request waits until all of them have succeeded. After a failure, the deputy gets no
//! further request, so the process cannot have an effect that suggests that the data was written.

use std::io;
use std::time::{Duration, Instant};

use super::{Deputy, StubFrame};
use crate::sys::ids::Fd;
use crate::sys::stub::file_state::FileState;
use crate::sys::stub::stage::file_format::{FileStep, StepsDone};
use crate::sys::stub::stage::request::Operation;
use crate::wire::channel::{INLINE_IN, PARKING, Request};
use crate::wire::ctl_ext::WRITE_FAILED;

/// The most that a batch takes at home. At 50 Mbit/s, it lasts many times as long as a round trip.
pub(crate) const MAX_BATCH: usize = 2 << 20;
/// A larger one needs a staging area outside the stub.
pub(crate) const MAX_INLINE: usize = (PARKING - INLINE_IN) as usize;
/// What a step can add to a batch, apart from its data.
pub(crate) const STEP_OVERHEAD: usize = 2 * size_of::<u64>() + FileStep::LEN + FileState::LEN;
/// An idle deputy gets a batch once it has this size, or this age.
const MIN_BATCH: usize = 320 << 10;
const MAX_DELAY: Duration = Duration::from_millis(50);

/// A write or seek whose result the program already has.
pub(crate) struct Deferred<'a> {
    pub step: FileStep,
    pub data: &'a [u8],
    /// It may be joined to the previous write. A record that must stay whole may not.
    pub may_merge: bool,
    /// Of the request.
    pub flags: u64,
    /// The address of a staging area of [`MAX_BATCH`] bytes.
    pub area: Option<u64>,
}

#[derive(Default)]
struct Batch {
    data: Vec<u8>,
    steps: Vec<FileStep>,
    /// The files whose state the reply is to have.
    fds: Vec<Fd>,
    due: Option<Instant>,
    flags: u64,
    area: Option<u64>,
}

#[derive(Default)]
pub(super) struct Writes {
    is_supported: Option<bool>,
    unsent: Batch,
    /// Without its data.
    sent: Option<Batch>,
    /// From the last reply, and when that came.
    states: Option<(Vec<FileState>, Instant)>,
    /// The `errno` of the last close in a batch.
    close_error: i64,
    failure: Option<String>,
    /// A notification that is waiting for the next request, which a batch must not overtake.
    pub(super) notice: Option<&'static str>,
}

impl Batch {
    fn len(&self) -> usize {
        self.data.len().next_multiple_of(8)
            + self.steps.len() * FileStep::LEN
            + self.fds.len() * (size_of::<u64>() + FileState::LEN)
    }

    fn add(&mut self, new: &Deferred) {
        let fd = Fd(new.step.fd);
        if !self.fds.contains(&fd) {
            self.fds.push(fd);
        }
        match self.steps.last_mut() {
            Some(last) if new.may_merge && last.is_continued_by(&new.step) => {
                last.len += new.step.len
            }
            _ => self.steps.push(new.step),
        }
        self.data.extend_from_slice(new.data);
        self.due.get_or_insert_with(|| Instant::now() + MAX_DELAY);
        (self.flags, self.area) = (self.flags | new.flags, new.area.or(self.area));
    }

    /// Appends the steps and fds to the data, which thus becomes the input of the request.
    fn encode(&mut self, base: u64) -> Request {
        let area = self.area.filter(|_| self.len() > MAX_INLINE);
        let (data, input) = (area.unwrap_or(base + INLINE_IN), &mut self.data);
        input.resize(input.len().next_multiple_of(8), 0);
        let steps = data + input.len() as u64;
        let words = self.steps.iter().flat_map(|it| it.to_words());
        let words = words.chain(self.fds.iter().map(|fd| fd.arg()));
        input.extend(words.flat_map(u64::to_le_bytes));
        let request = Request::of(Operation::Write {
            base,
            data,
            steps,
            count: self.steps.len() as u64,
            files: self.fds.len() as u64,
        });
        Request {
            flags: request.flags | self.flags,
            in_len: input.len() as u64,
            in_ptr: area.unwrap_or(0),
            out_ptr: data + input.len() as u64,
            out_fixed: (self.fds.len() * FileState::LEN) as u64,
            ..request
        }
    }
}

impl Deputy {
    /// Whether the stub is recent enough for batches and for [`Deputy::with_file_state`].
    pub(crate) fn supports_writes(&mut self) -> io::Result<bool> {
        if self.writes.is_supported.is_none() {
            let request = Batch::default().encode(self.base);
            self.writes.is_supported = Some(self.rpc(&request, &[])?.0 != 0);
        }
        Ok(self.writes.is_supported == Some(true))
    }

    /// Makes an open, write or seek also return the [`FileState`] of its file, if it succeeds.
    pub(crate) fn with_file_state(&self, request: &Request) -> Request {
        let [a, b, c, d, ..] = request.args;
        let (nr, args) = (request.nr, [a, b, c, d]);
        let operation = Request::of(Operation::Describe { nr, args });
        Request {
            flags: request.flags | operation.flags,
            in_len: request.in_len,
            in_ptr: request.in_ptr,
            out_ptr: self.base + INLINE_IN,
            out_max: FileState::LEN as u64,
            ..operation
        }
    }

    /// The size of the next batch.
    pub(crate) fn unsent_len(&self) -> usize {
        self.writes.unsent.len()
    }

    /// Whether any write is not yet known to have succeeded.
    pub(crate) fn has_writes(&self) -> bool {
        let writes = &self.writes;
        writes.unsent.due.is_some() || writes.sent.is_some() || writes.failure.is_some()
    }

    /// Whether the state of this file will come with the reply to a batch.
    pub(crate) fn is_writing_to(&self, fd: Fd) -> bool {
        let mut batches = self.writes.sent.iter().chain([&self.writes.unsent]);
        batches.any(|it| it.fds.contains(&fd))
    }

    /// The batch must have room for it.
    pub(crate) fn write_later(&mut self, write: &Deferred) -> io::Result<()> {
        self.writes.unsent.add(write);
        self.advance_writes()
    }

    /// Notifies the warden before any further write, unless that shares its batch with a close. The
    /// notification may be repeated.
    pub(crate) fn notify_before_writes(&mut self, name: &'static str) -> io::Result<()> {
        self.notify_warden(name, 0, &[])?;
        self.writes.notice = Some(name);
        Ok(())
    }

    /// Closes a file in the same request as its last writes. Returns the result.
    pub(crate) fn close_after_writes(&mut self, fd: Fd) -> io::Result<i64> {
        let batch = &mut self.writes.unsent;
        // Its state makes room for the step.
        batch.fds.retain(|other| *other != fd);
        batch.steps.push(FileStep::close(fd.0));
        self.requests += 1;
        self.finish_writes()?;
        Ok(-self.writes.close_error)
    }

    pub(crate) fn has_unsent_writes_to(&self, fd: Fd) -> bool {
        self.writes.unsent.fds.contains(&fd)
    }

    /// When [`Deputy::advance_writes`] has to be called, unless a frame comes first.
    pub(super) fn writes_due(&self) -> Option<Instant> {
        self.writes.unsent.due.filter(|_| !self.awaits_writes())
    }

    /// Sends the next batch if it is due and the deputy is idle. Fails if a write has.
    pub(crate) fn advance_writes(&mut self) -> io::Result<()> {
        self.check_writes()?;
        match self.writes_due() {
            Some(due) if self.unsent_len() >= MIN_BATCH || due <= Instant::now() => {
                self.send_writes()
            }
            _ => Ok(()),
        }
    }

    /// Waits for the batch in flight, and sends the next. The program learns nothing from that, so it does
    /// not count as a request.
    pub(crate) fn send_writes(&mut self) -> io::Result<()> {
        self.await_writes()?;
        if self.writes.unsent.due.is_none() {
            return Ok(());
        }
        let mut batch = std::mem::take(&mut self.writes.unsent);
        let closes = batch
            .steps
            .last()
            .is_some_and(|it| it.nr == FileStep::CLOSE);
        if let Some(name) = self.writes.notice.take().filter(|_| !closes) {
            // The other deferred syscalls must follow the batch.
            let later = std::mem::take(&mut self.later);
            self.ask_warden(name, 1, 0)?;
            (self.later, self.requests) = (later, self.requests - 1);
        }
        let (request, mut input) = (batch.encode(self.base), std::mem::take(&mut batch.data));
        self.send_now(&request, &input, &[])?;
        self.requests -= 1;
        input.clear();
        (self.writes.sent, self.writes.unsent.data) = (Some(batch), input);
        Ok(())
    }

    /// Returns when all writes have succeeded.
    pub(crate) fn finish_writes(&mut self) -> io::Result<()> {
        if self.has_writes() {
            self.send_writes()?;
            self.await_writes()?;
            self.writes.unsent.data = Vec::new();
        }
        Ok(())
    }

    /// Whether the next reply is that to a batch.
    pub(crate) fn awaits_writes(&self) -> bool {
        self.writes.sent.is_some()
    }

    fn await_writes(&mut self) -> io::Result<()> {
        while self.awaits_writes() {
            match self.read_frame()? {
                StubFrame::Reply { value, out } => self.on_writes_reply(value, &out)?,
                StubFrame::Signal(info) => self.signals.push_back(info),
            }
        }
        self.check_writes()
    }

    pub(crate) fn on_writes_reply(&mut self, value: i64, out: &[u8]) -> io::Result<()> {
        let steps = self.writes.sent.take().unwrap_or_default().steps;
        let states = out.as_chunks().0.iter().map(FileState::decode);
        self.writes.states = Some((states.collect(), Instant::now()));
        let (count, errno) = StepsDone(value).parts();
        self.writes.close_error = errno;
        if let Some(step) = steps.get(count).filter(|it| it.nr != FileStep::CLOSE) {
            let error = io::Error::from_raw_os_error(errno as i32);
            self.writes.unsent = Batch::default();
            let path = self.file_behind(step.fd).unwrap_or_default();
            // The warden cuts a long cause short.
            let failure = format!("{WRITE_FAILED}: {error}: {path}");
            log::warn!("{failure}");
            self.writes.failure = Some(failure);
        }
        self.check_writes()
    }

    fn check_writes(&self) -> io::Result<()> {
        match &self.writes.failure {
            Some(failure) => Err(io::Error::other(failure.clone())),
            None => Ok(()),
        }
    }

    /// The states that have come with the last batch, and when.
    pub(crate) fn take_file_states(&mut self) -> Option<(Vec<FileState>, Instant)> {
        self.writes.states.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(steps: &[(i32, Option<u64>, bool)]) -> Vec<u64> {
        let mut batch = Batch::default();
        for &(fd, offset, may_merge) in steps {
            let before = batch.len();
            batch.add(&Deferred {
                step: FileStep::write(fd, 3, offset, false),
                data: b"abc",
                may_merge,
                flags: 0,
                area: None,
            });
            assert!(batch.len() <= before + 3 + STEP_OVERHEAD);
        }
        let (len, request) = (batch.len(), batch.encode(0));
        assert_eq!(request.in_len + request.out_fixed, len as u64);
        batch.steps.iter().map(|it| it.len).collect()
    }

    #[test]
    fn only_adjacent_writes_are_merged() {
        assert_eq!(lengths(&[(3, None, true); 3]), [9]);
        assert_eq!(lengths(&[(3, None, false); 2]), [3, 3]);
        assert_eq!(lengths(&[(3, None, true), (4, None, true)]), [3, 3]);
        let at = |offset| (3, Some(offset), true);
        assert_eq!(lengths(&[at(5), at(8), at(0), (3, None, true)]), [6, 3, 3]);
    }
}
