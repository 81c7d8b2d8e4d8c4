//! How far a queue has come: for who looks at its terminal, and for mosps.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use crate::sys::{process, unix};
use serde::Serialize;

use super::bottom::{Bottom, last_word};
use crate::applets::proc::Stat;

/// The name of the process, and of a file in memory that it has open: mosps finds them.
const PROCESS: &str = "mosrun";
const PAGE: &str = "/memfd:mosrun-queue";
/// How often the line on the terminal may change.
const OFTEN: Duration = Duration::from_millis(200);

/// Commands of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// All that are known of: those of a pipe are counted as they come.
    pub total: u64,
    /// Those that have ended, in whatever way.
    pub done: u64,
    pub failed: u64,
}

impl Counts {
    /// Those of the queue that a process is; `None` if it is none, or another user's.
    pub fn of(stat: &Stat, pid: i32) -> Option<Counts> {
        if stat.comm != PROCESS {
            return None;
        }
        let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        let is_page = |path: &std::path::Path| {
            std::fs::read_link(path).is_ok_and(|name| name.to_string_lossy().starts_with(PAGE))
        };
        let page = files.find(|file| is_page(&file.path()))?;
        Counts::parse(&std::fs::read_to_string(page.path()).ok()?)
    }

    fn parse(text: &str) -> Option<Counts> {
        let mut numbers = text.split_whitespace().map(|word| word.parse().ok());
        Some(Counts {
            total: numbers.next()??,
            done: numbers.next()??,
            failed: numbers.next()??,
        })
    }

    /// Always of one length, so that each text replaces the one before.
    fn text(&self) -> String {
        let Counts {
            total,
            done,
            failed,
        } = self;
        format!("{total:20} {done:20} {failed:20}\n")
    }
}

pub struct Progress {
    counts: Counts,
    page: File,
    /// The terminal's last line, and when it was written last.
    bottom: Bottom,
    shown: Option<Instant>,
    /// It does not say what is so now.
    old: bool,
}

impl Progress {
    pub fn new(total: u64) -> io::Result<Progress> {
        process::set_name(PROCESS)?;
        let mut progress = Progress {
            counts: Counts::default(),
            page: unix::memfd(c"mosrun-queue")?,
            bottom: Bottom::default(),
            shown: None,
            old: false,
        };
        progress.change(|counts| counts.total = total);
        Ok(progress)
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    pub fn change(&mut self, how: impl FnOnce(&mut Counts)) {
        how(&mut self.counts);
        self.old = true;
        // The commands matter more than who looks at them.
        let _ = self.page.write_all_at(self.counts.text().as_bytes(), 0);
    }

    /// Brings the line up to date; `ends` tells that the queue waits for these commands only. Not too often: how long to wait before the next call.
    pub fn show(&mut self, running: usize, ends: bool) -> Option<Duration> {
        if !self.old || !io::stderr().is_terminal() {
            return None;
        }
        let since = self.shown.map(|time| time.elapsed());
        if let Some(rest) = since.and_then(|since| OFTEN.checked_sub(since)) {
            return Some(rest);
        }
        (self.shown, self.old) = (Some(Instant::now()), false);
        if !in_foreground() {
            self.bottom.leave();
            return None;
        }
        let how = match ends {
            true => "still running (Ctrl-C again to terminate)",
            false => "running",
        };
        let line = format!("{}, {running} {how}", self.line());
        self.bottom.show(&line);
        None
    }

    /// Leaves the terminal to others, with the last word on it.
    pub fn finish(&mut self) {
        self.bottom.leave();
        if in_foreground() {
            last_word(&self.line());
        }
    }

    fn line(&self) -> String {
        let Counts {
            total,
            done,
            failed,
        } = self.counts;
        format!("{done} of {total} done, {failed} failed")
    }
}

/// Whether the terminal shows what this process does, and not the shell that has started it.
fn in_foreground() -> bool {
    Stat::of(std::process::id() as i32).is_some_and(|stat| stat.pgid == stat.tpgid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_as_they_were_written() {
        let counts = Counts {
            total: 30_000,
            done: 77,
            failed: 0,
        };
        assert_eq!(Counts::parse(&counts.text()), Some(counts));
        assert_eq!(counts.text().len(), Counts::default().text().len());
        assert_eq!(Counts::parse(""), None);
    }
}
