//! Writes one of the job's output streams.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileTypeExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use super::outbox::Outbox;
use crate::batch::protocol::{BULK, CHUNK, Stream, ToRelay, WINDOW, flow_control_error};
use crate::sys::poll::{self, Interest};
use crate::sys::{pipe, socket, splice};

/// How long the main loop may spend on splicing one chunk before it leaves the rest to the thread.
const SPLICE_TIMEOUT: Duration = Duration::from_millis(20);

pub struct Output {
    sink: Arc<Sink>,
    queue: mpsc::Sender<Vec<u8>>,
    result: mpsc::Receiver<io::Result<()>>,
    /// The capacity of the file, if it is a pipe.
    pipe_size: Option<u64>,
    received: usize,
    /// The thread failed to catch up, so the main loop does not wait for it again.
    slow_reader: bool,
    /// Every chunk so far ended a line. Such output is not spliced, because that is not atomic.
    whole_lines: bool,
}

/// The state shared with the writing thread.
struct Sink {
    stream: Stream,
    file: File,
    is_pipe: bool,
    outbox: Outbox,
    written: AtomicUsize,
}

impl Output {
    pub fn start(stream: Stream, file: File, outbox: Outbox) -> io::Result<Output> {
        let pipe_size = pipe::room(&file).ok();
        let sink = Arc::new(Sink {
            stream,
            file,
            is_pipe: pipe_size.is_some(),
            outbox,
            written: AtomicUsize::new(0),
        });
        let (queue, chunks) = mpsc::channel::<Vec<u8>>();
        let (report, result) = mpsc::channel();
        let shared = Arc::clone(&sink);
        std::thread::Builder::new().spawn(move || {
            let result = chunks.iter().try_for_each(|chunk| shared.write(&chunk));
            if result.is_err() {
                shared.outbox.send(ToRelay::Close(stream));
            }
            report.send(result)
        })?;
        Ok(Output {
            sink,
            queue,
            result,
            pipe_size,
            received: 0,
            slow_reader: false,
            whole_lines: true,
        })
    }

    /// Takes `len` bytes from the link. Errors are those of the link.
    pub fn receive(&mut self, link: &mut File, len: usize) -> io::Result<()> {
        let backlog = self.received - self.sink.written.load(Ordering::Acquire);
        if len > CHUNK || backlog > 2 * WINDOW {
            return Err(flow_control_error());
        }
        self.received += len;
        let mut left = len;
        // Each splice occupies a slot of the pipe, so short output would fill it too early.
        if let Some(size) = &mut self.pipe_size
            && self.received > BULK
            && !self.whole_lines
        {
            if *size < CHUNK as u64 {
                *size = CHUNK as u64;
                pipe::make_room(&self.sink.file, *size);
            }
            if self.catch_up(self.received - len) {
                left -= self.sink.splice(link, len)?;
            }
        }
        if left > 0 {
            let mut chunk = vec![0; left];
            link.read_exact(&mut chunk)?;
            self.whole_lines &= chunk.ends_with(b"\n");
            // If the thread has failed, `finish` reports why.
            let _ = self.queue.send(chunk);
        }
        Ok(())
    }

    /// Waits briefly until the thread has written `total` bytes, after which splicing keeps the order.
    fn catch_up(&mut self, total: usize) -> bool {
        let deadline = Instant::now() + SPLICE_TIMEOUT;
        let behind = || self.sink.written.load(Ordering::Acquire) < total;
        while behind() && !self.slow_reader && Instant::now() < deadline {
            std::thread::sleep(SPLICE_TIMEOUT / 20);
        }
        self.slow_reader = behind();
        !self.slow_reader
    }

    /// Waits until everything is written. A closed pipe is for the job to handle, and no error here.
    pub fn finish(self, timeout: Option<Duration>) -> io::Result<()> {
        drop(self.queue);
        match self.result.recv_timeout(timeout.unwrap_or(Duration::MAX)) {
            Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }
}

impl Sink {
    /// Moves up to `len` bytes without copying. A failure recurs when the rest is copied.
    fn splice(&self, link: &File, len: usize) -> io::Result<usize> {
        let deadline = Instant::now() + SPLICE_TIMEOUT;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let mut moved = 0;
        while moved < len
            && socket::wait_readable(link, remaining())?
            && socket::wait_writable(&self.file, remaining())?
            && let Ok(count @ 1..) = splice::splice(link, &self.file, len - moved)
        {
            moved += count;
        }
        self.acknowledge(moved);
        Ok(moved)
    }

    fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let part = if self.is_pipe {
                atomic_part(bytes)
            } else {
                bytes
            };
            match (&self.file).write(part) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => {
                    bytes = &bytes[len..];
                    self.acknowledge(len);
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) =>
                {
                    poll::wait(&[(self.file.as_raw_fd(), Interest::Write)], None)?;
                }
                // The terminal has hung up. Closing the stream would kill the job with SIGPIPE, which a
                // local command does not get.
                Err(error)
                    if error.raw_os_error() == Some(libc::EIO)
                        && self.file.metadata()?.file_type().is_char_device() =>
                {
                    self.acknowledge(std::mem::take(&mut bytes).len())
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Counts written bytes, and reports them to the relay in steps.
    fn acknowledge(&self, len: usize) {
        const STEP: usize = WINDOW / 4;
        let before = self.written.fetch_add(len, Ordering::Release);
        if before % STEP + len >= STEP {
            self.outbox.send(ToRelay::Written(self.stream, STEP));
        }
    }
}

/// The whole lines that fit into one atomic write, or else everything. The job's writes arrive
/// coalesced, and lines of jobs that share a pipe must not be mixed.
fn atomic_part(bytes: &[u8]) -> &[u8] {
    let end = bytes
        .get(..libc::PIPE_BUF)
        .and_then(|head| head.iter().rposition(|byte| *byte == b'\n'));
    end.map_or(bytes, |end| &bytes[..=end])
}
