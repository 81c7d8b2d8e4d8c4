//! The caller's sending side of the link.

use std::fs::File;
use std::io;
use std::sync::mpsc;

use crate::batch::protocol::ToRelay;
use crate::wire::frame::write_frame;

/// Sends messages without blocking. Flow control bounds its queue.
#[derive(Clone)]
pub struct Outbox(mpsc::Sender<ToRelay>);

impl Outbox {
    pub fn start(mut link: File) -> io::Result<Outbox> {
        let (sender, messages) = mpsc::channel();
        std::thread::Builder::new().spawn(move || {
            messages
                .iter()
                .try_for_each(|message| write_frame(&mut link, &message))
        })?;
        Ok(Outbox(sender))
    }

    pub fn send(&self, message: ToRelay) {
        // A failed link is reported when it is read.
        let _ = self.0.send(message);
    }
}
