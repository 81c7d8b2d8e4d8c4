//! Sends the [queue](super::queue) of deferred syscalls: before the next request and as a part of it, or
//! by itself when it is due or full.
//!
//! A queue with writes is sent as a *batch*, whose reply has the states of their files. One batch can be
//! in flight while the next is filled. After a failure, the deputy gets no further request, so the process
//! cannot have an effect that suggests that the data was written.

use std::io;
use std::time::Instant;

use super::Deputy;
use super::queue::{Output, Queue};
use crate::sys::abi;
use crate::sys::ids::Fd;
use crate::sys::stub::file_state::FileState;
use crate::sys::stub::stage::list::Failure;
use crate::sys::stub::stage::request::Operation;
use crate::wire::channel::{self, INLINE_IN, PARKING, Request};
use crate::wire::ctl_ext::WRITE_FAILED;

/// The size of a staging area for batches. At 50 Mbit/s, that lasts many times as long as a round trip.
pub(crate) const AREA: usize = 2 << 20;
/// The size of a full queue with and without that area. The rest is for the entries that fill it.
pub(crate) const MAX_BATCH: usize = AREA - RESERVE;
pub(crate) const MAX_INLINE: usize = (PARKING - INLINE_IN) as usize - RESERVE;
const RESERVE: usize = 48 << 10;
/// An idle deputy gets a batch once it has this size.
const MIN_BATCH: usize = 320 << 10;
/// What can be a part of another request: entries, none of them a write, and its own input.
const MAX_ENTRIES: usize = 384;
const MAX_INPUT: usize = 256 << 10;
/// The reply to `Operation::FileStates`. A stub that does not know it returns 0.
const SERVED: i64 = 1;
/// The flags that can be combined with [`channel::LIST`].
const PLAIN: u64 = channel::PROGRAM
    | channel::ABORTABLE
    | channel::OUT_BY_RESULT
    | channel::HEARD
    | 0xffff << channel::HEARD_SHIFT;

#[derive(Default)]
pub(super) struct Writes {
    is_supported: Option<bool>,
    /// The flags and the staging area of the request that takes the queued writes.
    flags: u64,
    area: Option<u64>,
    /// The files of the batch in flight.
    batch: Option<Vec<Fd>>,
    /// From the last batch, and when they came.
    states: Option<(Vec<FileState>, Instant)>,
    failure: Option<String>,
}

impl Writes {
    /// For the request that is being sent.
    pub(super) fn take_flags(&mut self) -> u64 {
        std::mem::take(&mut self.flags)
    }
}

/// Adding entries. This fails only if a full queue cannot be sent.
impl Deputy {
    /// Defers a syscall that no other process waits for.
    pub fn call_later(&mut self, nr: u64, args: [u64; 6]) -> io::Result<()> {
        self.enqueue(|it| it.push(nr, args, None))
    }

    /// Defers a syscall briefly. It counts as a request, and so invalidates cached results.
    pub fn call_soon(&mut self, nr: u64, args: [u64; 6]) -> io::Result<()> {
        self.requests += 1;
        self.enqueue(|it| it.push_urgent(nr, args, None))
    }

    /// The same for one that invalidates nothing, and whose argument `at` points to `input`.
    pub fn call_soon_with(
        &mut self,
        nr: u64,
        args: [u64; 6],
        at: usize,
        input: Vec<u8>,
    ) -> io::Result<()> {
        self.enqueue(|it| it.push_urgent(nr, args, Some((at, &input))))
    }

    pub fn close_later(&mut self, fd: u64) -> io::Result<()> {
        self.enqueue(|it| it.close(fd))
    }

    /// Defers a read of a file's first byte, which updates its access time.
    pub(crate) fn read_later(&mut self, fd: u64) -> io::Result<()> {
        self.enqueue(|it| it.push(abi::SYS_PREAD64, [fd, 0, 1, 0, 0, 0], Some((1, &[0]))))
    }

    /// Defers an open of the first of `paths` that works. `fds` are the two lowest free numbers.
    pub(crate) fn open_later(
        &mut self,
        paths: [Vec<u8>; 2],
        flags: u64,
        fds: [u64; 2],
    ) -> io::Result<()> {
        self.enqueue(|it| it.open(paths, flags, fds))
    }

    /// The queue must have room for a write. `flags` are for its request, and `area` has [`AREA`] bytes.
    pub(crate) fn output_later(
        &mut self,
        output: (Fd, Output),
        flags: u64,
        area: Option<u64>,
    ) -> io::Result<()> {
        self.queue_output(output, flags, area)?;
        self.advance_writes()
    }

    /// Like [`Deputy::output_later`], but sends only a full queue.
    pub(crate) fn queue_output(
        &mut self,
        (fd, output): (Fd, Output),
        flags: u64,
        area: Option<u64>,
    ) -> io::Result<()> {
        self.writes.flags |= flags;
        self.writes.area = area.or(self.writes.area);
        self.enqueue(|it| it.push_output(fd, output))
    }

    fn enqueue(&mut self, add: impl FnOnce(&mut Queue)) -> io::Result<()> {
        add(&mut self.queue);
        let capacity = self.writes.area.map_or(MAX_INLINE, |_| MAX_BATCH);
        match self.queue.has_output() {
            true if self.queue.size() > capacity => self.send_writes(),
            false if self.queue.entries() >= MAX_ENTRIES => self.make_later(),
            _ => Ok(()),
        }
    }

    /// Home has opened these ahead. The next request closes those that the program has not been given.
    pub fn spare(&mut self, fds: Vec<i32>) {
        self.queue.set_spares(fds);
    }

    pub fn has_spare(&self, fd: i32) -> bool {
        self.queue.has_spare(fd)
    }

    /// Gives the program a spare's file under this number.
    pub fn give(&mut self, spare: i32, number: i32, flags: u64) {
        self.queue.use_spare(spare, number, flags & abi::O_CLOEXEC);
    }

    /// Withdraws a deferred open instead of closing `fd`. Returns false if that is impossible.
    pub(crate) fn cancel_open(&mut self, fd: u64) -> bool {
        self.queue.cancel_open(fd)
    }

    /// Withdraws the last deferred `lseek` of `fd`. Returns false if there is none.
    pub(crate) fn cancel_seek(&mut self, fd: u64) -> bool {
        self.queue.cancel_seek(fd)
    }

    /// Keeps the next spare fds and [`Deputy::call_later`] syscalls until `time` or the next request.
    pub(crate) fn hold_deferred(&mut self, time: Instant) {
        self.queue.hold_until(time);
    }

    pub(crate) fn queue(&self) -> &Queue {
        &self.queue
    }
}

/// Sending the queue. The program learns nothing from that, so it does not count as a request.
impl Deputy {
    /// When the queue has to be sent, unless a frame comes first.
    pub fn later_due(&self) -> Option<Instant> {
        self.queue.due().filter(|_| !self.awaits_writes())
    }

    /// Returns when the deputy has made all deferred syscalls.
    pub fn make_later(&mut self) -> io::Result<()> {
        self.queue.close_spares();
        self.finish_writes()?;
        if !self.queue.is_empty() {
            self.list(&[])?;
            self.requests -= 1;
        }
        Ok(())
    }

    /// Returns when all writes have succeeded.
    pub(crate) fn finish_writes(&mut self) -> io::Result<()> {
        if self.has_writes() {
            self.send_writes()?;
            self.await_idle()?;
            self.queue.shrink();
        }
        Ok(())
    }

    /// Sends the next batch if it is due and the deputy is idle. Fails if a write has.
    pub(crate) fn advance_writes(&mut self) -> io::Result<()> {
        self.check_writes()?;
        match self.later_due().filter(|_| self.queue.has_output()) {
            Some(due) if self.queue.size() >= MIN_BATCH || due <= Instant::now() => {
                self.send_writes()
            }
            _ => Ok(()),
        }
    }

    /// Waits for the batch in flight, and sends the next.
    pub(crate) fn send_writes(&mut self) -> io::Result<()> {
        self.await_idle()?;
        if !self.queue.has_output() {
            return Ok(());
        }
        let area = (self.writes.area.take()).filter(|_| self.queue.size() > MAX_INLINE);
        let (address, fds) = (
            area.unwrap_or(self.base + INLINE_IN),
            self.queue.outputs().to_vec(),
        );
        let [list, mut data] = self.queue.take(address);
        data.resize(data.len().next_multiple_of(8), 0);
        let mut request = Request::of(Operation::FileStates {
            fds: address + (list.len() + data.len()) as u64,
            count: fds.len() as u64,
        });
        data.extend(fds.iter().flat_map(|it| it.arg().to_le_bytes()));
        request.flags |= channel::LIST;
        (request.in_ptr, request.in_len) = (area.unwrap_or(0), (list.len() + data.len()) as u64);
        request.out_ptr = address + request.in_len;
        request.out_fixed = (fds.len() * FileState::LEN) as u64;
        self.send_now(&request, &list, &data)?;
        self.requests -= 1;
        self.writes.batch = Some(fds);
        self.queue.reuse(data);
        Ok(())
    }

    /// Sends a request with its input, behind the queue. One request may be in flight at a time.
    pub fn send(&mut self, request: &Request, input: &[u8]) -> io::Result<()> {
        self.prepare_to_attach()?;
        let is_plain = request.flags & !PLAIN & ((1 << channel::UNIT_SHIFT) - 1) == 0;
        let flag = match Operation::takes_list(request.nr) {
            _ if request.in_ptr != 0 || request.mask != 0 || input.len() > MAX_INPUT => None,
            true => Some(0),
            false => is_plain.then_some(channel::LIST),
        };
        let Some(flag) = flag.filter(|_| !self.queue.is_empty()) else {
            self.make_later()?;
            return self.send_now(request, input, &[]);
        };
        let mut list = vec![0; input.len().next_multiple_of(8) - input.len()];
        let mask = self.base + INLINE_IN + (input.len() + list.len()) as u64;
        list.extend(self.take_deferred(mask)?);
        let request = Request {
            flags: request.flags | flag,
            in_len: (input.len() + list.len()) as u64,
            mask,
            ..request.clone()
        };
        self.send_now(&request, input, &list)
    }

    /// Takes the queue as a list at `address`, for a request that is sent next.
    pub(super) fn take_deferred(&mut self, address: u64) -> io::Result<Vec<u8>> {
        self.prepare_to_attach()?;
        let mut queue = std::mem::take(&mut self.queue);
        queue.close_spares();
        Ok(queue.take(address).concat())
    }

    /// Leaves only entries that cannot fail.
    fn prepare_to_attach(&mut self) -> io::Result<()> {
        self.finish_writes()?;
        self.await_idle()
    }

    fn await_idle(&mut self) -> io::Result<()> {
        if self.was_unheeded() {
            self.answer()?;
        }
        if self.awaits_writes() {
            let (_, states) = self.answer()?;
            self.on_writes_reply(&states);
        }
        self.check_writes()
    }
}

/// The outcome of writes.
impl Deputy {
    /// Whether the stub is recent enough for an [`Output`] and for [`Deputy::with_file_state`].
    pub(crate) fn supports_writes(&mut self) -> io::Result<bool> {
        if self.writes.is_supported.is_none() {
            let request = Request::of(Operation::FileStates { fds: 0, count: 0 });
            self.writes.is_supported = Some(self.rpc(&request, &[])?.0 == SERVED);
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

    /// Whether [`Deputy::finish_writes`] would wait or fail.
    pub(crate) fn has_writes(&self) -> bool {
        self.queue.has_output() || self.awaits_writes() || self.writes.failure.is_some()
    }

    /// Whether the state of this file will come with the reply to a batch.
    pub(crate) fn is_writing_to(&self, fd: Fd) -> bool {
        let sent = self.writes.batch.iter().flatten();
        sent.chain(self.queue.outputs()).any(|it| *it == fd)
    }

    /// Whether the next reply is that to a batch.
    pub(crate) fn awaits_writes(&self) -> bool {
        self.writes.batch.is_some()
    }

    pub(crate) fn on_writes_reply(&mut self, states: &[u8]) {
        let states = states.as_chunks().0.iter().map(FileState::decode);
        (self.writes.batch, self.writes.states) = (None, Some((states.collect(), Instant::now())));
    }

    /// The states that have come with the last batch, and when.
    pub(crate) fn take_file_states(&mut self) -> Option<(Vec<FileState>, Instant)> {
        self.writes.states.take()
    }

    /// Call with the value of each reply. Fails if it is that to a batch in which a write has failed.
    pub(super) fn confirm_writes(&mut self, value: i64) -> io::Result<()> {
        if !self.awaits_writes() {
            return self.check_writes();
        }
        if let Some(Failure { fd, errno }) = Failure::decode(value) {
            (self.queue, self.writes) = Default::default();
            let error = io::Error::from_raw_os_error(errno.into());
            let path = self.file_behind(fd).unwrap_or_default();
            // The warden cuts a long cause short.
            let failure = format!("{WRITE_FAILED}: {error}: {path}");
            log::warn!("{failure}");
            self.writes.failure = Some(failure);
        } else if value != SERVED {
            self.writes.failure = Some(format!("{WRITE_FAILED}: the stub has ignored it"));
        }
        self.check_writes()
    }

    fn check_writes(&self) -> io::Result<()> {
        match &self.writes.failure {
            Some(failure) => Err(io::Error::other(failure.clone())),
            None => Ok(()),
        }
    }
}
