//! The backing of a directory that the file cache has opened.

use std::io;

use super::batch::Position;
use super::window::Window;
use crate::guest::fs::file::{Context, Source, State};
use crate::sys::ids::Fd;
use crate::syscall::GuestMemory;

pub(crate) struct Listing {
    /// Identifies the path by which it was opened.
    pub(super) path_key: u64,
    /// The fd of the deferred seek that rewinds the directory, unless the program takes `entries`.
    pub(super) fd: Fd,
    pub(super) entries: Option<(Position, Window)>,
}

impl Source for Listing {
    fn list(
        &mut self,
        state: &mut State,
        cx: &mut Context,
        (buffer, len): (u64, u32),
    ) -> io::Result<Option<i64>> {
        let Some((position, window)) = self.entries.as_mut().filter(|_| self.fd == cx.fd) else {
            return Ok(None);
        };
        let count = window.data.len();
        let is_served = count <= len as usize
            && cx.cache.advance_to(cx.current, *position)
            && match count {
                0 => window.reaches_end,
                _ => {
                    cx.current.memory().write(buffer, &window.data).is_ok()
                        && cx.current.deputy().cancel_seek(cx.fd.arg())
                }
            };
        if !is_served {
            return Ok(None);
        }
        if count > 0 {
            let entries = std::mem::take(&mut window.data);
            cx.cache.scan.on_listing(self.path_key, entries);
        }
        window.update_access_time(state, cx)?;
        Ok(Some(count as i64))
    }

    fn release(&mut self) {
        self.entries = None;
    }
}
