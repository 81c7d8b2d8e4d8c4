//! The desk is served while the host waits for something else.

use std::io;
use std::os::fd::RawFd;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::Desk;
use crate::guest::mutex::lock;
use crate::migrate::deputy::Meanwhile;
use crate::sys::poll::{self, Interest, Source};

impl Meanwhile for Mutex<Desk> {
    fn wait(&self, fds: &[(RawFd, Interest)], limit: Option<Duration>) -> io::Result<Vec<bool>> {
        let until = limit.map(|limit| Instant::now() + limit);
        loop {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            let desk = lock(self);
            let ours = desk.sources().into_iter().chain(desk.shortcuts.sources());
            let all: Vec<_> = fds
                .iter()
                .copied()
                .chain(ours.map(Source::to_read))
                .collect();
            let wait = left.into_iter().chain(desk.retry_in()).min();
            drop(desk);
            let mut ready = poll::wait(&all, wait)?;
            let ours = ready.split_off(fds.len());
            if ready.contains(&true) || left.is_some_and(|left| left.is_zero()) {
                return Ok(ready);
            }
            let mut desk = lock(self);
            desk.serve([ours[0], ours[1]]);
            desk.serve_shortcuts(ours[2..].contains(&true));
        }
    }
}
