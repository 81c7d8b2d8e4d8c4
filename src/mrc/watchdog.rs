//! Lets the user end mrc while the target is unreachable.
//!
//! Signals and Ctrl-C are meant for the job, which may handle them. They end mrc itself only if the
//! target does not answer the ping that follows each of them.
//! The watchdog also detects a lost connection where ssh does not.

use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::background;
use super::mux::{Channel, Sender};
use super::transport::ALIVE_INTERVAL;
use crate::batch::{TERMINATING, ToRelay};
use crate::sys::job::Attributes;
use crate::sys::timeout::scaled;
use crate::wire::codec;
use crate::wire::frame::HEADER_LEN;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The target sends a packet in each [`ALIVE_INTERVAL`].
const MAX_SILENT_INTERVALS: u32 = 4;
/// The number of packets that may wait for ssh. The job's flow control normally allows fewer.
const QUEUE: usize = 2048;
/// Longer frames are neither signals nor keystrokes.
const SHORT_FRAME: usize = 64;
/// The terminal modes and the request precede the `ToRelay` frames.
const INITIAL_FRAMES: u64 = 2;
const CTRL_C: u8 = 3;

/// Counts the start and the end of handling each packet from the target.
#[derive(Clone, Default)]
pub struct Activity(Arc<AtomicU64>);

impl Activity {
    pub fn count(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    fn now(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// While a slow disk delays one packet, an answer may be waiting behind it.
    fn is_silent_since(&self, count: u64) -> bool {
        self.now() == count && count.is_multiple_of(2)
    }

    /// Returns why to give up, or `None` when the job has ended. `pings` has the count at each ping.
    fn await_failure(&self, pings: &mpsc::Receiver<u64>, detects_outage: bool) -> Option<&str> {
        // Intervals are counted, because time also passes while this process is stopped.
        let mut silent = 0;
        while silent < MAX_SILENT_INTERVALS {
            let before = self.now();
            match pings.recv_timeout(scaled(ALIVE_INTERVAL)) {
                Ok(count) if count == self.now() => {
                    std::thread::sleep(ANSWER_TIMEOUT);
                    if self.is_silent_since(count) {
                        return Some("interrupted while the target does not answer");
                    }
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => return None,
                Err(_) if detects_outage && self.is_silent_since(before) => silent += 1,
                _ => silent = 0,
            }
        }
        Some("lost the connection")
    }
}

pub struct Watchdog {
    pub activity: Activity,
    /// For the signals that the job ignores, as under nohup(1).
    pub attributes: Attributes,
    pub has_terminal: bool,
    /// Also give up after a long silence without a signal.
    pub detects_outage: bool,
}

impl Watchdog {
    /// Starts threads that copy the caller's frames from `link` to the target, and watch them.
    pub fn start(
        self,
        mut link: UnixStream,
        sender: Sender,
        give_up: Box<dyn FnOnce(&str) + Send>,
    ) -> io::Result<()> {
        let (queue, packets) = mpsc::sync_channel::<(Channel, Vec<u8>)>(QUEUE);
        background(Box::new(move || {
            let _ = (packets.iter()).try_for_each(|(channel, data)| sender.send(channel, &data));
        }))?;
        let (timer, pings) = mpsc::channel();
        let (activity, detects_outage) = (self.activity.clone(), self.detects_outage);
        background(Box::new(move || {
            if let Some(why) = activity.await_failure(&pings, detects_outage) {
                give_up(&format!("{why}; the job may still be running"));
            }
        }))?;
        background(Box::new(move || {
            let mut last_key = None;
            for (index, frame) in (0..).zip(std::iter::from_fn(|| next_frame(&mut link).ok())) {
                let count = self.activity.now();
                let interrupts = index >= INITIAL_FRAMES && self.interrupts(&frame, &mut last_key);
                let _ = queue.send((Channel::Job, frame));
                if interrupts {
                    let _ = timer.send(count);
                    let _ = queue.send((Channel::Keepalive, Vec::new()));
                }
            }
            let _ = queue.send((Channel::Job, Vec::new()));
        }))
    }

    /// `last_key` is the activity at the previous Ctrl-C. A single one must not end a shell session.
    fn interrupts(&self, frame: &[u8], last_key: &mut Option<u64>) -> bool {
        if frame.len() > SHORT_FRAME {
            return false;
        }
        match codec::decode(&frame[HEADER_LEN..]) {
            Ok(ToRelay::Signal(signal)) => {
                TERMINATING.contains(&signal) && !self.attributes.ignores(signal)
            }
            Ok(ToRelay::Input(keys)) if self.has_terminal => {
                let now = self.activity.now();
                (keys.iter()).any(|key| *key == CTRL_C && last_key.replace(now) == Some(now))
            }
            _ => false,
        }
    }
}

/// Includes the header.
fn next_frame(link: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut header = [0; HEADER_LEN];
    link.read_exact(&mut header)?;
    let mut frame = vec![0; HEADER_LEN + u32::from_le_bytes(header) as usize];
    frame[..HEADER_LEN].copy_from_slice(&header);
    link.read_exact(&mut frame[HEADER_LEN..]).map(|()| frame)
}
