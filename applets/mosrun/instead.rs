//! Options by which mosrun does something else than to start one program.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use crate::home::launch::Options;

use super::wanted::{Mistake, Wanted, mistake};
use crate::applets::encoding::Encoding;

/// What is wanted in place of a program.
#[derive(Default)]
pub struct Instead {
    pub queue: Option<usize>,
    pub restart: Option<PathBuf>,
    pub inspect: Option<PathBuf>,
    /// That is for programs to read.
    pub encoding: Option<Encoding>,
    pub truncate: bool,
    pub others: BTreeMap<i32, String>,
}

impl Instead {
    /// `place`: where it is to run, and whether a wrapper has called mosrun, if nothing else was said.
    pub fn of_checkpoints(
        &self,
        place: Option<Options>,
        rest: &[OsString],
    ) -> Result<Option<Wanted>, Mistake> {
        if let Some(encoding) = self.encoding
            && self.inspect.is_none()
        {
            return mistake(format!("{} requires -I", encoding.option()));
        }
        if self.truncate && self.restart.is_none() {
            return mistake("--truncate requires -R");
        }
        if self.inspect.is_none() && self.restart.is_none() {
            return match self.others.is_empty() {
                true => Ok(None),
                false => mistake("-O requires -R"),
            };
        }
        let Some(mut place) = place.filter(|_| rest.is_empty() && self.queue.is_none()) else {
            return mistake(
                "the program and its options come from the checkpoint; -R accepts only -O, -A, -N, -g, -G, --truncate and placement options",
            );
        };
        place.checkpoints.truncate = self.truncate;
        Ok(match (&self.inspect, &self.restart) {
            (None, Some(file)) => Some(Wanted::Restart(file.clone(), self.others.clone(), place)),
            (file, _) => file
                .clone()
                .map(|file| Wanted::Inspect(file, self.encoding, place)),
        })
    }
}
