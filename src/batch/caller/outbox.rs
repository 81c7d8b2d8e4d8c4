//! The caller's sending side of the link.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use crate::batch::protocol::ToRelay;
use crate::sys::ktls::{self, PollingWriter};
use crate::wire::frame::write_frame;

/// Sends messages without blocking. Flow control bounds its queue.
#[derive(Clone)]
pub struct Outbox {
    sender: mpsc::Sender<ToRelay>,
    queued_input: Arc<AtomicUsize>,
}

impl Outbox {
    pub fn start(link: File) -> io::Result<Outbox> {
        let mut link: Box<dyn io::Write + Send> = match ktls::is_active(&link) {
            true => Box::new(PollingWriter(link)),
            false => Box::new(link),
        };
        let (sender, messages) = mpsc::channel();
        let queued_input = Arc::new(AtomicUsize::new(0));
        let queued = Arc::clone(&queued_input);
        std::thread::Builder::new().spawn(move || {
            messages.iter().try_for_each(|message| {
                queued.fetch_sub(input_len(&message), Ordering::Relaxed);
                write_frame(&mut link, &message)
            })
        })?;
        Ok(Outbox {
            sender,
            queued_input,
        })
    }

    pub fn send(&self, message: ToRelay) {
        self.queued_input
            .fetch_add(input_len(&message), Ordering::Relaxed);
        // A failed link is reported when it is read.
        let _ = self.sender.send(message);
    }

    /// Bytes of input that have not been sent yet.
    pub fn queued_input(&self) -> usize {
        self.queued_input.load(Ordering::Relaxed)
    }
}

fn input_len(message: &ToRelay) -> usize {
    match message {
        ToRelay::Input(bytes) => bytes.len(),
        _ => 0,
    }
}
