//! What a host asks of the mosd of its node, and waits for.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::Desk;
use crate::guest::mutex::lock;
use crate::migrate::deputy::Meanwhile;
use crate::migrate::target::{CHANNEL_WAIT, Reception};
use crate::sys::timeout::scaled;
use crate::wire::control::{HomeFile, ToMosd};

/// How long it may take to find something.
const SOON: Duration = Duration::from_millis(100);

impl Desk {
    /// The contents of a file of home, if this node has them and mosd says so soon.
    pub fn contents(&mut self, file: &HomeFile) -> Option<File> {
        self.found = None;
        self.answer(&ToMosd::Contents { file: file.clone() });
        let found = self.hear_until(SOON, |desk| {
            Ok(desk.found.take_if(|(found, _)| found == file))
        });
        let (_, contents) = found.ok()?;
        contents.map(File::from)
    }

    /// Whether mosd has just said that many guests lack this file.
    pub fn is_popular(&self, file: &HomeFile) -> bool {
        self.popular.as_ref() == Some(file)
    }

    /// Other guests may have these, which are in a descriptor of this host's.
    pub fn keep(&mut self, file: &HomeFile, fd: RawFd) {
        let file = file.clone();
        self.answer(&ToMosd::Keep { file, fd });
    }

    /// Hears mosd until that has said what is looked for.
    fn hear_until<T>(
        &mut self,
        limit: Duration,
        mut found: impl FnMut(&mut Desk) -> io::Result<Option<T>>,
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
            self.hear_mosd();
        }
    }
}

impl Reception for Arc<Mutex<Desk>> {
    fn expect(&mut self, token: &str) -> io::Result<()> {
        let mut desk = lock(self);
        desk.refused = None;
        let token = token.to_owned();
        desk.client()?.send(&ToMosd::Expect { token })
    }

    fn channels(&mut self, tokens: &[String]) -> io::Result<BTreeMap<String, OwnedFd>> {
        let mut desk = lock(self);
        desk.hear_until(scaled(CHANNEL_WAIT), |desk| {
            if tokens.iter().all(|token| desk.channels.contains_key(token)) {
                return Ok(Some(()));
            }
            match desk.refused.take() {
                Some(why) => Err(io::Error::other(why)),
                None => Ok(None),
            }
        })?;
        // Others were given up before they came.
        let mut channels = std::mem::take(&mut desk.channels);
        channels.retain(|token, _| tokens.contains(token));
        Ok(channels)
    }

    fn meanwhile(&self) -> Option<Arc<dyn Meanwhile>> {
        Some(Arc::<Mutex<Desk>>::clone(self))
    }
}
