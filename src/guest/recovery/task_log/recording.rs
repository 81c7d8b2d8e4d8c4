//! Decides whether a request gets a point or an entry in the task log, and bounds the log.

use std::io;
use std::time::{Duration, Instant};

use super::input_set::InputSet;
use super::inputs::Digests;
use super::outputs::writes_atomically;
use super::replay::Replay;
use super::requests::{Loggable, Signature};
use crate::guest::host::Syscall;
use crate::guest::recovery::budget::MAX_CREDIT;
use crate::guest::recovery::{Priority, Protection, journal};
use crate::guest::task::{Current, Forwarded, Task, Thread};
use crate::image::store::journal::Cost;
use crate::image::store::task_log::{HEADER_LEN, Kind, Label};
use crate::sys::mem::word64;
use crate::sys::stub::stage::journal::{RECORDED, TASK_LOG, TASK_LOG_END};
use crate::syscall::Forward;
use crate::syscall::queue::{self, is_queue_call};
use crate::wire::channel::{INLINE_IN, NO_CALL, Request};
use crate::wire::warden::JournalMayGrow;

/// The log may be as large as the process, within these bounds.
const MIN_BYTES: u64 = 4 << 20;
const MAX_BYTES: u64 = 256 << 20;
/// The most time that a replay should take.
const MAX_WORK: Duration = Duration::from_secs(3600);
/// The syscalls for one command. Heavier traffic on a pipe needs points, or is to use a direct stream.
const MAX_SYSCALLS: u32 = 64;
/// So soon after a point, such a syscall is logged even if another point would fit the budget.
pub(super) const BURST: Duration = Duration::from_millis(250);
/// An unprotected worker would not wait for home at most such syscalls, nor when it creates their pipes.
/// Each is therefore charged this many requests, with this CPU time each.
const REQUESTS_PER_SYSCALL: f64 = 2.0;
const REQUEST_CPU: Duration = Duration::from_micros(50);
/// The seconds that it takes to hash or to store a byte. They are charged once this many have added up.
const BYTE_TIME: f64 = 1e-9;
const CHARGED_BYTES: u64 = 256 << 10;
/// The free space at home is checked each time that the log has grown by this much.
const SPACE_INTERVAL: u64 = 2 << 20;
/// A longer log is freed by the next point, and a shorter one overwritten.
const KEPT_BYTES: u64 = 256 << 10;
/// A log that has not grown for this long is replaced by a point. The time doubles with each attempt.
const MIN_QUIET: Duration = Duration::from_millis(500);
const MAX_QUIET: Duration = Duration::from_secs(16);
const MAX_BUDGET_INTERVAL: Duration = Duration::from_millis(250);
const INPUTS_PER_REQUEST: usize = 256 << 10;

/// What the log holds.
#[derive(Default)]
struct Contents {
    bytes: u64,
    syscalls: u32,
    /// One of those is an output, so a recovery already depends on reproducible ones.
    has_output: bool,
    /// The time between its requests.
    work: Duration,
    /// The free space has been checked up to this size.
    allowed_bytes: u64,
    /// The inputs since the last checked entry, which are not in the log yet.
    inputs: InputSet,
}

pub(super) struct Recording {
    contents: Contents,
    /// Whether the stub keeps a log, once it has been asked.
    is_supported: Option<bool>,
    /// The time of the last reply in the log, or of the point.
    replied_at: Instant,
    uncharged_bytes: u64,
    /// Before this time, the budget cannot have grown enough for a point.
    affordable_at: Instant,
    /// The quiet time that precedes the next attempt to replace the log, and the time of the last.
    quiet: Duration,
    attempted_at: Instant,
}

impl Default for Recording {
    fn default() -> Recording {
        let now = Instant::now();
        Recording {
            contents: Contents::default(),
            is_supported: None,
            replied_at: now,
            uncharged_bytes: 0,
            affordable_at: now,
            quiet: MIN_QUIET,
            attempted_at: now,
        }
    }
}

impl Recording {
    /// Continues a log of this many bytes.
    pub fn resumed(replay: &Replay, bytes: u64) -> Recording {
        let labels = || replay.requests().map(|it| it.label);
        let contents = Contents {
            bytes,
            syscalls: labels()
                .filter(|it| matches!(it.kind, Kind::Syscall { .. }))
                .count() as u32,
            work: Duration::from_secs(
                labels()
                    .map(|it| u64::from(it.seconds.saturating_sub(1)))
                    .sum(),
            ),
            ..Contents::default()
        };
        Recording {
            contents,
            ..Recording::default()
        }
    }

    /// Call after a point, at which the stub has emptied the log.
    pub fn restart(&mut self, current: &mut Current) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.contents).bytes;
        self.replied_at = Instant::now();
        if let Some(fd) = current.journal().filter(|_| bytes > KEPT_BYTES) {
            journal::free(current, fd, (TASK_LOG, TASK_LOG + bytes))?;
        }
        Ok(())
    }

    pub fn add_inputs(&mut self, digests: &Digests) {
        let inputs = &mut self.contents.inputs;
        digests.values.iter().for_each(|it| inputs.add_digest(*it));
        if let Some(status) = &digests.directory {
            inputs.add_directory(status.key, &status.output);
        }
    }

    pub fn has_room_for_syscall(&self) -> bool {
        self.is_supported != Some(false)
            && self.contents.syscalls < MAX_SYSCALLS
            && self.contents.bytes < MIN_BYTES
    }

    /// The stub has appended an entry with an output of this length.
    pub fn on_reply(&mut self, len: usize) {
        self.contents.bytes += (HEADER_LEN + len) as u64;
        self.uncharged_bytes += len as u64;
        self.replied_at = Instant::now();
    }

    /// Whether home is of a release that knows the log.
    pub fn is_supported(&mut self, current: &mut Current) -> io::Result<bool> {
        if self.is_supported.is_none() {
            let address = current.stub() + TASK_LOG_END;
            self.is_supported = Some(word64(&current.deputy().read_memory(address, 8)?, 0) != 0);
        }
        Ok(self.is_supported == Some(true))
    }

    /// `size` is the memory of the process.
    fn has_room(&mut self, current: &mut Current, size: u64) -> io::Result<bool> {
        let is_supported = self.is_supported(current)?;
        let contents = &mut self.contents;
        let bytes = contents.bytes + contents.inputs.encoded_len();
        if !is_supported || bytes > size.clamp(MIN_BYTES, MAX_BYTES) || contents.work > MAX_WORK {
            return Ok(false);
        }
        if let Some(journal) = current
            .journal()
            .filter(|_| bytes > contents.allowed_bytes + SPACE_INTERVAL)
        {
            if current.deputy().call_warden(JournalMayGrow(journal))? == Ok(false) {
                return Ok(false);
            }
            contents.allowed_bytes = bytes;
        }
        Ok(true)
    }

    /// Changes a request so that the stub appends its reply.
    fn attach(
        &mut self,
        current: &mut Current,
        (call, forward): (&Syscall, &mut Forward),
        kind: Kind,
        is_checked: bool,
    ) -> io::Result<()> {
        let (signature, work) = (
            Signature::of(current, call, forward),
            self.replied_at.elapsed(),
        );
        let mut inputs = match is_checked {
            true => std::mem::take(&mut self.contents.inputs).encode(),
            false => Vec::new(),
        };
        let is_queue = matches!(kind, Kind::Queue { .. });
        if !is_queue || 8 + inputs.len() > queue::MAX_NOTE {
            for piece in std::mem::take(&mut inputs).chunks(INPUTS_PER_REQUEST) {
                self.append_inputs(current, piece)?;
            }
        }
        self.uncharged_bytes += forward.input.len() as u64;
        if is_queue {
            queue::add_note(
                forward,
                &[&inputs.len().to_le_bytes()[..], &inputs].concat(),
            );
        }
        let seconds = (work.as_secs() + 1).try_into().unwrap_or(u16::MAX);
        Label {
            kind,
            is_checked,
            seconds,
        }
        .attach(&mut forward.request, signature.pack());
        self.contents.work += work;
        self.contents.syscalls += u32::from(!is_queue);
        if is_checked {
            current.on_logged_result();
        }
        Ok(())
    }

    /// The request has no syscall, and its input is its output.
    fn append_inputs(&mut self, current: &mut Current, inputs: &[u8]) -> io::Result<()> {
        let mut request = Request {
            flags: NO_CALL,
            in_len: inputs.len() as u64,
            out_ptr: current.deputy().base + INLINE_IN,
            out_fixed: inputs.len() as u64,
            ..Request::default()
        };
        let label = Label {
            kind: Kind::Inputs,
            is_checked: false,
            seconds: 0,
        };
        label.attach(&mut request, 0);
        current.deputy().rpc(&request, inputs)?;
        self.on_reply(inputs.len());
        Ok(())
    }
}

/// Whether the reply to a thread's request is to join the log.
pub fn is_recorded(thread: &Thread) -> bool {
    (thread.forwarded()).is_some_and(|it| it.forward.request.flags & RECORDED != 0)
}

impl Protection {
    /// The request, if the log can hold it, and whether its entry would be checked.
    pub(super) fn as_loggable(
        &self,
        current: &Current,
        call: &Syscall,
        forward: &Forward,
    ) -> Option<(Kind, bool)> {
        let log = &self.task_log;
        if !log.is_loggable(call)
            || !log.may_append(current)
            || self.is_output_for_log(call) && !writes_atomically(current, call.fd())
        {
            return None;
        }
        let request = Loggable::of(&current.memory(), call, forward)?;
        let is_library = |fds: Vec<_>| fds.iter().all(|fd| log.library_fds.contains(fd));
        Some((
            request.kind,
            !request.only_takes_from.is_some_and(is_library),
        ))
    }

    /// The priority of a point to try for a request that could be logged instead. After a point, no
    /// result has to be reproducible.
    pub fn point_before_entry(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &Forward,
    ) -> io::Result<Option<Priority>> {
        // Output often has the time in it, so the first gets any point that the budget allows.
        if self.is_output_for_log(call) && !self.task_log.recording.contents.has_output {
            let is_loggable = self.as_loggable(current, call, forward).is_some();
            return Ok(is_loggable.then_some(Priority::Preferred));
        }
        Ok((self.prefers_point(current, call, forward)?).then_some(Priority::Replaceable))
    }

    fn prefers_point(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &Forward,
    ) -> io::Result<bool> {
        let now = Instant::now();
        if now < self.task_log.recording.affordable_at || !self.schedule.allows_preferred(now) {
            return Ok(false);
        }
        let Some((kind, is_checked)) = self.as_loggable(current, call, forward) else {
            return Ok(false);
        };
        if matches!(kind, Kind::Syscall { .. }) && self.schedule.since_point(now) < BURST {
            return Ok(false);
        }
        // The credit is better spent on the result of a task than on its receipt.
        let reserve = self.account.budget.reserve(if is_checked { 1 } else { 4 });
        let need = self.expected_point() + reserve;
        self.account.begin(current, Priority::Replaceable);
        if self.account.affords(current, need)? {
            return Ok(true);
        }
        if is_checked {
            let wait = self.account.budget.time_to_earn(now, need);
            self.task_log.recording.affordable_at = now + wait.min(MAX_BUDGET_INTERVAL);
        }
        Ok(false)
    }

    /// What the next point is likely to cost. Even an attempt that is refused has to track dirty pages.
    pub(in crate::guest::recovery) fn expected_point(&self) -> Cost {
        let time = self.refused_time.min(MAX_CREDIT / 2.0);
        Cost::new(time.max(self.account.budget.usual_time()), 0.0)
    }

    /// Has a request logged. Returns false if it needs a point.
    pub fn record(
        &mut self,
        current: &mut Current,
        call: &Syscall,
        forward: &mut Forward,
    ) -> io::Result<bool> {
        let Some((kind, is_checked)) = self.as_loggable(current, call, forward) else {
            return Ok(false);
        };
        let is_inherited =
            self.task_log.is_busy_pipe(current, call) || self.is_output_for_log(call);
        let requests = match is_inherited {
            true => 1.0,
            false => REQUESTS_PER_SYSCALL,
        };
        let recording = &mut self.task_log.recording;
        if !recording.has_room(current, self.size)? {
            return Ok(false);
        }
        if recording.uncharged_bytes >= CHARGED_BYTES {
            let cost = Cost::new(
                std::mem::take(&mut recording.uncharged_bytes) as f64 * BYTE_TIME,
                0.0,
            );
            self.account.begin(current, Priority::Required);
            if !self.account.affords(current, cost)? {
                return Ok(false);
            }
            self.account.budget.charge(Instant::now(), cost);
        }
        if matches!(kind, Kind::Syscall { .. }) {
            let budget = &mut self.account.budget;
            let time = requests * (budget.round_trip() + REQUEST_CPU).as_secs_f64();
            budget.charge(Instant::now(), Cost::new(time, 0.0));
        }
        recording.attach(current, (call, forward), kind, is_checked)?;
        let output = self.task_log.output.take_if(|it| *it == call.id());
        recording.contents.has_output |= output.is_some();
        self.task_log.expects_entries = true;
        Ok(true)
    }

    /// Whether queue requests need points, as far as is known.
    pub(in crate::guest::recovery) fn lacks_task_log(&self) -> bool {
        self.task_log.recording.is_supported == Some(false)
    }

    /// Call for each reply to a request of the program.
    pub fn on_reply(&mut self, sent: &Forwarded, output_len: usize) {
        let recording = &mut self.task_log.recording;
        if is_queue_call(sent.call.nr, &sent.call.args) {
            let duration = sent.sent_at.elapsed();
            self.account.activity.on_queue_request(duration);
            if duration > 4 * MAX_QUIET {
                recording.quiet = MIN_QUIET;
            }
        }
        if sent.forward.request.flags & RECORDED != 0 {
            recording.on_reply(output_len);
        }
    }

    /// When to try replacing a log that has stopped growing. Its results may not be reproducible.
    pub fn quiet_deadline(&self, task: &Task) -> Option<Instant> {
        let recording = &self.task_log.recording;
        let since = recording.replied_at.max(recording.attempted_at);
        task.has_logged_results().then(|| since + recording.quiet)
    }

    /// Returns whether that time has come. A worker of a wide pool may pause after each task, and its
    /// attempts must become rare.
    pub(in crate::guest::recovery) fn claim_quiet_attempt(&mut self, task: &Task) -> bool {
        let now = Instant::now();
        let is_due = self.quiet_deadline(task).is_some_and(|at| at <= now);
        if is_due {
            let recording = &mut self.task_log.recording;
            (recording.attempted_at, recording.quiet) = (now, MAX_QUIET.min(2 * recording.quiet));
        }
        is_due
    }
}
