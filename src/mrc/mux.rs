//! Several channels on one byte stream. A packet is a channel byte, a `u32` length and a payload.
//!
//! There is no flow control here. The target never blocks while it handles a packet, so the launcher
//! may, and needs no queue that the target could fill.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use super::{background, lock};
use crate::sys::pipe;

/// A packet of this many bytes indicates a bulk transfer.
const BULK: u32 = 128 << 10;

#[derive(Clone, Copy)]
pub enum Channel {
    /// The batch link. An empty packet is its end of file.
    Job,
    /// File requests and their replies.
    Files,
    /// Why the target gives up.
    Failure,
    /// Traffic that makes the target's TCP notice a dead peer. The launcher sends one to ask for one.
    Keepalive,
    /// All processes of the job have ended.
    Done,
}

#[derive(Clone)]
pub struct Sender(Arc<Mutex<File>>);

impl Sender {
    pub fn new(stream: File) -> Sender {
        Sender(Arc::new(Mutex::new(stream)))
    }

    pub fn send(&self, channel: Channel, payload: &[u8]) -> io::Result<()> {
        let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let packet = [&[channel as u8][..], &len.to_le_bytes(), payload].concat();
        let mut stream = lock(&self.0);
        enlarge_for(len, &stream);
        stream.write_all(&packet)
    }

    /// Starts a thread that copies from `link` to the job channel.
    pub fn forward_job(&self, mut link: UnixStream) -> io::Result<()> {
        let sender = self.clone();
        background(Box::new(move || {
            let mut buffer = vec![0; 64 << 10];
            loop {
                let len = link.read(&mut buffer).unwrap_or(0);
                if sender.send(Channel::Job, &buffer[..len]).is_err() || len == 0 {
                    break;
                }
            }
        }))
    }
}

/// Large pipes save context switches, but count against a per-user limit.
fn enlarge_for(len: u32, stream: &File) {
    if len >= BULK {
        pipe::make_room(stream, 1 << 20);
    }
}

/// Reads a packet of at most `limit` bytes.
pub fn receive(stream: &mut BufReader<File>, limit: u32) -> io::Result<(Channel, Vec<u8>)> {
    use Channel::{Done, Failure, Files, Job, Keepalive};
    let mut header = [0; 5];
    stream.read_exact(&mut header)?;
    let [channel, len @ ..] = header;
    let len = u32::from_le_bytes(len);
    match [Job, Files, Failure, Keepalive, Done].get(usize::from(channel)) {
        Some(&channel) if len <= limit => {
            enlarge_for(len, stream.get_ref());
            let mut payload = vec![0; len as usize];
            stream.read_exact(&mut payload).map(|()| (channel, payload))
        }
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "invalid packet")),
    }
}
