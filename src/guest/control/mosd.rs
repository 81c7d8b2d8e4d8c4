//! Synchronous requests to this node's mosd.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::guest::control::Control;
use crate::guest::host::lock;
use crate::image::transfer::cached_files;
use crate::migrate::deputy::Meanwhile;
use crate::migrate::target::{CHANNEL_WAIT, Reception};
use crate::sys::backing::Backing;
use crate::sys::openers::own_path;
use crate::sys::timeout::scaled;
use crate::wire::control::{HomeFile, ToMosd};

const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);
/// Doing without a cache segment costs more than waiting for a busy mosd.
const SEGMENT_TIMEOUT: Duration = Duration::from_secs(2);

impl Control {
    /// Opens a cache segment anew, because all hosts get the same open file description from mosd.
    pub(crate) fn lockable_segment(&mut self, name: &HomeFile) -> Option<File> {
        let shared = self.contents(name)?;
        File::options()
            .read(true)
            .write(true)
            .open(own_path(&shared))
            .ok()
    }

    /// Looks up a mapped file or a segment in the node's cache.
    pub fn contents(&mut self, file: &HomeFile) -> Option<File> {
        let timeout = file
            .segment_len()
            .map_or(LOOKUP_TIMEOUT, |_| SEGMENT_TIMEOUT);
        self.contents_within(file, timeout)
    }

    /// Like [`Control::contents`], for a process that runs elsewhere meanwhile.
    pub(crate) fn await_contents(&mut self, file: &HomeFile) -> Option<File> {
        self.contents_within(file, SEGMENT_TIMEOUT)
    }

    fn contents_within(&mut self, file: &HomeFile, timeout: Duration) -> Option<File> {
        self.found = None;
        self.send_to_mosd(&ToMosd::Contents { file: file.clone() });
        let found = self.read_until(timeout, |control| {
            Ok(control.found.take_if(|(found, _)| found == file))
        });
        let (_, contents) = found.ok()?;
        contents.map(File::from)
    }

    /// Whether the last lookup showed that many guests lack this file.
    pub fn is_popular(&self, file: &HomeFile) -> bool {
        self.popular.as_ref() == Some(file)
    }

    /// Offers the node's cache a copy that this host keeps open as `fd`.
    pub fn keep(&mut self, file: &HomeFile, fd: RawFd) {
        let file = file.clone();
        self.send_to_mosd(&ToMosd::Keep { file, fd });
    }

    fn read_until<T>(
        &mut self,
        limit: Duration,
        mut found: impl FnMut(&mut Control) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(found) = found(self)? {
                return Ok(found);
            }
            if !self.has_mosd() {
                return Err(io::ErrorKind::NotConnected.into());
            }
            let left = deadline.saturating_duration_since(Instant::now());
            self.client()?.wait_readable(left)?;
            self.read_mosd();
        }
    }
}

impl Reception for Arc<Mutex<Control>> {
    fn expect(&mut self, token: &str) -> io::Result<()> {
        let mut control = lock(self);
        control.refused = None;
        let token = token.to_owned();
        control.client()?.send(&ToMosd::Expect { token })
    }

    fn channels(&mut self, tokens: &[String]) -> io::Result<BTreeMap<String, OwnedFd>> {
        let mut control = lock(self);
        control.read_until(scaled(CHANNEL_WAIT), |control| {
            if tokens
                .iter()
                .all(|token| control.channels.contains_key(token))
            {
                return Ok(Some(()));
            }
            match control.refused.take() {
                Some(why) => Err(io::Error::other(why)),
                None => Ok(None),
            }
        })?;
        // Drop channels whose requests were abandoned.
        let mut channels = std::mem::take(&mut control.channels);
        channels.retain(|token, _| tokens.contains(token));
        Ok(channels)
    }

    fn meanwhile(&self) -> Option<Arc<dyn Meanwhile>> {
        Some(Arc::<Mutex<Control>>::clone(self))
    }

    fn encrypts(&self) -> bool {
        !lock(self).warden.is_plain()
    }
}

impl cached_files::Shelf for &Mutex<Control> {
    fn find(&mut self, file: &HomeFile) -> (Option<File>, bool) {
        let mut control = lock(self);
        (control.contents(file), control.is_popular(file))
    }

    fn keep(&mut self, file: &HomeFile, contents: &Backing) {
        lock(self).keep(file, contents.as_raw_fd());
    }
}
