//! `mosrun -S`: runs the lines of a file as commands, so many at a time.

mod bottom;
mod files;
mod jobs;
mod lines;
pub mod progress;
mod signals;
mod split;

use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use crate::home::launch::Options;
use crate::sys::launch::{NOT_STARTED, plain};
use crate::sys::poll::{self, Interest};
use crate::sys::procfs;
use crate::sys::unix::{self, SIGCHLD, SIGKILL, SIGTERM, SignalFd};

use crate::applets::common::leave_wrapper;
use crate::applets::mosrun::JobOptions;
use files::{Failures, about, names, shown};
use jobs::{Exit, Jobs};
use lines::{Lines, Next};
use progress::Progress;
use split::Line;

/// Most commands at a time.
pub const MOST: usize = 30_000;
/// The highest exit status there is.
const HIGHEST: u64 = 255;
/// How soon a start is tried again when processes have run out, even if none of ours ends.
const TRY_AGAIN: Duration = Duration::from_secs(1);
/// Some send a signal twice, to a process and to its group: what comes so soon after another is no second wish.
const SAME_WISH: Duration = Duration::from_secs(1);

/// Runs the commands of the file that `options` have in the place of a program; the exit status.
pub fn run(name: &str, most: usize, mut options: Options, job: JobOptions) -> i32 {
    let files = options.program.pop().unwrap_or_default();
    let (commands, failures) = names(&files);
    let mut _registration = None;
    let begin = || {
        leave_wrapper(&mut options)?;
        _registration = job.register_list(&options)?;
        let ignored = procfs::status(std::process::id() as i32)?.ignored;
        let ignores = |signal: &i32| ignored & 1 << (signal - 1) != 0;
        let mut lines = Lines::open(commands).map_err(|error| about(commands, &error))?;
        let total = lines.check().map_err(|error| about(commands, &error))?;
        let failures = failures.map(|path| Failures::create(path, &lines));
        let fatal = signals::fatal().filter(|signal| !ignores(signal));
        let signals = SignalFd::new(&fatal.chain([SIGCHLD]).collect::<Vec<_>>())?;
        // What it needs is there before the options hold for this process too.
        let progress = Progress::new(total.unwrap_or(0))?;
        Ok::<_, io::Error>(Queue {
            lines,
            failures: failures.transpose()?,
            progress,
            jobs: Jobs::new(&options, job, signals.before())?,
            signals,
            most,
            source: Source::Ready,
            is_pipe: total.is_none(),
            held: None,
            is_short: false,
            left: 0,
            first_left: 0,
            wish: None,
            trouble: false,
        })
    };
    match begin().and_then(Queue::run) {
        Ok(status) => status,
        Err(error) => {
            eprintln!("{name}: {}", plain(&error));
            NOT_STARTED
        }
    }
}

/// Whether there are more lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Ready,
    /// Its writer has not written them yet.
    Waits,
    Ended,
}

/// That the queue is to end.
struct Wish {
    signal: i32,
    /// When it was last said.
    at: Instant,
    /// What the commands were sent last.
    sent: Option<i32>,
}

struct Queue {
    lines: Lines,
    failures: Option<Failures>,
    jobs: Jobs,
    progress: Progress,
    signals: SignalFd,
    most: usize,
    source: Source,
    /// The lines come one by one.
    is_pipe: bool,
    /// A command for which there was no process.
    held: Option<Line>,
    /// That was so, and has been said.
    is_short: bool,
    /// Commands that were not begun, and the line of the first.
    left: u64,
    first_left: u64,
    wish: Option<Wish>,
    /// Something else went wrong than a command.
    trouble: bool,
}

impl Queue {
    fn run(mut self) -> io::Result<i32> {
        loop {
            if !(self.has_room() && self.take_line()) {
                if self.source == Source::Ended && self.held.is_none() && self.jobs.count() == 0 {
                    break;
                }
                self.wait()?;
            }
            self.handle_signals();
        }
        self.update_failures(Failures::finish);
        if self.lines.has_changed() {
            self.say("the commands file changed after it was read; the changes were ignored");
        }
        self.progress.finish();
        Ok(self.status())
    }

    /// Whether the next line can be taken. After an interruption, lines are only recorded, and at once: SIGKILL may follow.
    fn has_room(&self) -> bool {
        self.wish.is_some() || self.jobs.count() < self.most
    }

    /// Starts the next command; false if there is none now.
    fn take_line(&mut self) -> bool {
        let mut line = match self.held.take() {
            Some(line) => line,
            None => match self.next_line() {
                Some(line) => line,
                None => return false,
            },
        };
        // A signal that ended the input must be seen before the last line is started.
        self.handle_signals();
        if self.wish.is_some() {
            if self.left == 0 {
                self.first_left = line.number;
            }
            self.left += 1;
            // The signal may have killed the pipe's writer in the middle of a line.
            line.distrust_end(|| self.is_pipe);
            if let Some(fault) = line.fault() {
                self.say(&fault);
            }
            self.write_down(&line);
        } else if let Some(fault) = line.fault() {
            self.say(&fault);
            self.over(&line, false);
        } else if let Err((line, error)) = self.jobs.start(line) {
            if !std::mem::replace(&mut self.is_short, true) {
                let (count, why) = (self.jobs.count(), plain(&error));
                self.say(&format!(
                    "running only {count} commands at a time: cannot fork: {why}"
                ));
            }
            self.held = Some(line);
            return false;
        }
        true
    }

    fn next_line(&mut self) -> Option<Line> {
        if self.source == Source::Ended {
            return None;
        }
        self.source = match self.lines.next() {
            Ok(Next::Line(line)) => {
                let begun = self.progress.counts().done + self.jobs.count() as u64 + self.left;
                self.progress
                    .change(|counts| counts.total = counts.total.max(begun + 1));
                return Some(line);
            }
            Ok(Next::Later) => Source::Waits,
            Ok(Next::End) => Source::Ended,
            Err(error) => {
                self.trouble = true;
                self.say(&format!(
                    "cannot read the remaining commands: {}",
                    plain(&error)
                ));
                Source::Ended
            }
        };
        None
    }

    /// Waits until something can be done.
    fn wait(&mut self) -> io::Result<()> {
        let mut sources = vec![(self.signals.as_raw_fd(), Interest::Read)];
        if self.source == Source::Waits && self.has_room() {
            sources.push(self.lines.to_read());
        }
        let redraw = self.progress.show(self.jobs.count(), self.wish.is_some());
        let again = self.held.is_some().then_some(TRY_AGAIN);
        let timeout = redraw.into_iter().chain(again).min();
        poll::wait(&sources, timeout).map(drop)
    }

    fn handle_signals(&mut self) {
        let mut ended = Vec::new();
        while let Some(signal) = self.signals.take() {
            match signal {
                SIGCHLD => ended.extend(std::iter::from_fn(|| self.jobs.ended())),
                other => self.end(other),
            }
        }
        // Evaluated last, because SIGCHLD can be dequeued before the signal that caused it.
        for (line, exit) in ended {
            if exit == Exit::Checkpointed {
                let number = line.number;
                self.say(&format!(
                    "line {number} was checkpointed and is unfinished; resume it with mos run -R"
                ));
            }
            let interrupted = self.wish.is_some() && self.jobs.were_signaled();
            self.over(&line, exit == Exit::Success && !interrupted);
        }
    }

    /// Counts a command that is over.
    fn over(&mut self, line: &Line, well: bool) {
        if !well {
            self.write_down(line);
        } else if let Some(failures) = &mut self.failures {
            failures.retract(line);
        }
        self.progress.change(|counts| {
            counts.done += 1;
            counts.failed += u64::from(!well);
        });
    }

    /// Writes a command down for another time, if that is wanted.
    fn write_down(&mut self, line: &Line) {
        self.update_failures(|failures| failures.add(line));
    }

    fn update_failures(&mut self, update: impl FnOnce(&mut Failures) -> io::Result<()>) {
        let Some(failures) = &mut self.failures else {
            return;
        };
        if let Err(error) = update(failures) {
            self.say(&format!(
                "{error}; the list of failed commands will be incomplete"
            ));
            (self.failures, self.trouble) = (None, true);
        }
    }

    /// Somebody wants the queue to end. A terminal has told the commands as well; who tells this process alone means them, too. When that does not
    /// help, he says it again.
    fn end(&mut self, signal: i32) {
        let now = Instant::now();
        let sent = match &self.wish {
            None if signal == SIGTERM => Some(SIGTERM),
            None => None,
            Some(wish) if now - wish.at < SAME_WISH => return,
            Some(wish) => match wish.sent {
                None => Some(SIGTERM),
                Some(_) => Some(SIGKILL),
            },
        };
        if self.wish.is_none() {
            for line in self.jobs.lines() {
                self.update_failures(|failures| failures.add_provisionally(&line));
            }
        }
        if let Some(sent) = sent {
            self.jobs.signal(sent);
        }
        // The rest of a pipe is read only to be written down, and for as long as that is borne.
        let patient = self.wish.is_none() && self.failures.is_some();
        if self.is_pipe && !patient && self.source != Source::Ended {
            if self.failures.is_some() {
                self.say(
                    "input was not read to its end; the list of remaining commands is incomplete",
                );
            }
            self.source = Source::Ended;
        }
        let signal = self.wish.as_ref().map_or(signal, |wish| wish.signal);
        self.wish = Some(Wish {
            signal,
            at: now,
            sent,
        });
        // The line on the terminal tells it.
        self.progress.change(|_| {});
    }

    fn say(&self, what: &str) {
        eprintln!("mosrun: {what}");
    }

    /// The exit status. After a wish to end, this process ends by that signal, so that a script that has started it ends too.
    fn status(self) -> i32 {
        let counts = self.progress.counts();
        let Some(wish) = &self.wish else {
            let failed = counts.failed.min(HIGHEST) as i32;
            return failed.max(i32::from(self.trouble));
        };
        let mut what = "interrupted".to_owned();
        if self.left > 0 {
            let (left, all, first) = (self.left, counts.total, self.first_left);
            what += &format!(": {left} of {all} commands not started, beginning at line {first}");
        }
        if let Some(failures) = &self.failures {
            let path = shown(failures.path());
            what += &format!("; the remaining commands are in {path}");
        }
        self.say(&what);
        // Death by a signal runs no destructors.
        drop(self.jobs);
        // Should that not end it, the status says the same.
        let _ = self.signals.before().apply();
        let _ = unix::kill(std::process::id() as i32, wish.signal);
        128 + wish.signal
    }
}
