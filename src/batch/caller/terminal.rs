//! The caller's terminal, while the job has a pseudoterminal that does all input processing.

use std::fs::File;
use std::io;

use super::outbox::Outbox;
use crate::batch::protocol::{ToRelay, duplicate};
use crate::sys::tty::RawMode;
use crate::sys::{job, pty};

pub struct Terminal {
    file: File,
    raw: Option<RawMode>,
}

impl Terminal {
    pub fn stdin() -> io::Result<Terminal> {
        let file = duplicate(io::stdin())?;
        Ok(Terminal { file, raw: None })
    }

    /// Enters raw mode if this process is in the foreground. A hangup is reported by SIGHUP.
    pub fn acquire(&mut self, outbox: &Outbox) {
        if self.raw.is_none() && !job::in_background(&self.file) {
            self.raw = self.file.try_clone().and_then(RawMode::enter).ok();
            self.send_size(outbox);
        }
    }

    pub fn restore(&mut self) {
        self.raw = None;
    }

    pub fn send_size(&self, outbox: &Outbox) {
        if let Ok((_, size)) = pty::modes(&self.file) {
            outbox.send(ToRelay::Resize(size));
        }
    }
}
