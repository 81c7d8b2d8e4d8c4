//! The lines that `--workers` prints on a terminal: the hosts, any advice, and their use.
//!
//! The job is neither traced nor given further seccomp rules for this. The shell may therefore print its
//! prompt before the last line is ready.

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, SystemTime};

use super::Summary;
use super::idle::{Advice, IdleSpells};
use super::memory::Shortage;
use super::obstacle;
use super::report::Report;
use super::unused::Period;
use crate::home::summary::{Cpus, Display};
use crate::home::warden::link::nodes;
use crate::home::warden::tree::Tree;
use crate::sys::terminal::printable;
use crate::sys::{procfs, pty, socket, unix};
use crate::wire::units::duration;

/// Linux updates the modification time of a terminal only in steps of eight seconds.
const MARK_AGE: Duration = Duration::from_secs(16);
const MAX_NAMES: usize = 6;
/// How long the last lines wait for a terminal that has been stopped.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Terminal {
    file: File,
    display: Display,
    /// Its modification time and modes while nothing else has used it. `None` if use cannot be detected.
    mark: Option<(SystemTime, Vec<u8>)>,
    pub spells: IdleSpells,
    /// The remedy that has been printed.
    advised: Option<&'static str>,
}

impl Terminal {
    /// Prints the first line. Returns `None` if `stderr` is no terminal.
    pub fn open(
        stderr: &File,
        display: Display,
        line: impl FnOnce() -> String,
    ) -> Option<Terminal> {
        let mut terminal = Terminal {
            file: stderr.try_clone().ok().filter(File::is_terminal)?,
            display,
            mark: None,
            spells: IdleSpells::default(),
            advised: None,
        };
        // This write shows whether those of the program would be noticed.
        let before = terminal.set_mark();
        terminal.write(&format!("mosrun: {}\n", printable(line())), Duration::ZERO);
        if before.is_some() && before != terminal.state() {
            terminal.mark = terminal.set_mark();
        }
        Some(terminal)
    }

    /// Only the terminal's owner can do this.
    fn set_mark(&self) -> Option<(SystemTime, Vec<u8>)> {
        self.file.set_modified(SystemTime::now() - MARK_AGE).ok()?;
        self.state()
    }

    fn state(&self) -> Option<(SystemTime, Vec<u8>)> {
        let modified = self.file.metadata().and_then(|it| it.modified()).ok()?;
        Some((modified, pty::modes(&self.file).ok()?.0))
    }

    fn is_untouched(&self) -> bool {
        self.mark.is_some() && self.mark == self.state()
    }

    /// Before Linux 6.5, a write to `/dev/tty` leaves the time of the real device unchanged.
    fn is_unused(&self, tree: &Tree) -> bool {
        let fds = || tree.iter().flat_map(|it| procfs::fds(it.pid().0)).flatten();
        self.is_untouched() && fds().all(|it| it.1 != "/dev/tty")
    }

    fn advise(&mut self, tree: &Tree) {
        if self.advised.is_none()
            && let Some(Advice { remedy, text }) = self.spells.advice()
            && self.is_unused(tree)
            && self.write(&format!("mosrun: {}\n", printable(text)), Duration::ZERO)
        {
            (self.advised, self.mark) = (Some(remedy), self.set_mark());
        }
    }

    fn write(&self, text: &str, timeout: Duration) -> bool {
        socket::wait_writable(&self.file, timeout).unwrap_or(false)
            && (&self.file).write_all(text.as_bytes()).is_ok()
    }
}

impl Summary {
    pub(super) fn open_terminal(&mut self) {
        let (cpus, labels, home) = (self.request.cpus, &mut self.labels, self.home);
        let line = || {
            let servers = nodes::servers().unwrap_or_default();
            let first = servers.iter().take(MAX_NAMES);
            let named = Vec::from_iter(first.map(|it| (labels.of(it.0).name(), it.1.cpus)));
            first_line(cpus, &labels.of(home).name(), &named, servers.len())
        };
        let wanted = self.stderr.as_ref().zip(self.request.terminal);
        self.terminal = wanted.and_then(|(stderr, display)| Terminal::open(stderr, display, line));
    }

    pub(super) fn watch_for_idle_cpus(&mut self, tree: &Tree, period: &Period) {
        if let Some(mut terminal) = self.terminal.take() {
            if terminal
                .spells
                .on_sample(&self.facts(self.elapsed()), period)
            {
                terminal.advise(tree);
                log::debug!("job {} has left most CPUs idle", self.root);
            }
            self.terminal = Some(terminal);
        }
    }

    /// Prints the advice for the whole job unless it has been given, and the use of the hosts.
    pub(super) fn close_terminal(&self, report: &Report) {
        let Some(terminal) = &self.terminal else {
            return;
        };
        let shortage = self.memory.shortage(report.elapsed_seconds);
        let kill = shortage.filter(|it| *it == Shortage::KilledAtHome);
        let kill = kill
            .map(obstacle::lack_of_memory)
            .map(|it| format!("{}; {}", it.cause, it.remedy));
        let held = terminal
            .spells
            .final_advice(report.obstacle.as_ref())
            .filter(|it| terminal.advised != Some(it.remedy));
        let lines = kill
            .or(held.map(|it| it.text))
            .into_iter()
            .chain([last_line(report)]);
        let text = printable(String::from_iter(lines.map(|it| format!("mosrun: {it}\n"))));
        let width = unix::terminal_width(terminal.file.as_raw_fd());
        let text = match width.filter(|it| *it > 0 && terminal.display == Display::Screen) {
            Some(width) => above_cursor(&text, width),
            None if terminal.is_untouched() => text,
            // The cursor may be within a line.
            None => format!("\n{text}"),
        };
        terminal.write(&text, WRITE_TIMEOUT);
    }
}

/// `named` are the first of `servers`, with their CPUs.
fn first_line(cpus: Cpus, home: &str, named: &[(String, u16)], servers: usize) -> String {
    let mut parts = vec![format!("{} on {home} (home)", cpus.home)];
    parts.extend(named.iter().map(|(name, cpus)| format!("{cpus} on {name}")));
    let (total, more) = (cpus.total(), servers - named.len());
    parts.extend((more > 0).then(|| format!("and {more} more hosts")));
    let plural = if total == 1 { "" } else { "s" };
    let mut text = format!("{total} CPU{plural}: {}", parts.join(", "));
    if let Some(excluded) = obstacle::excluded_nodes(cpus) {
        text += &format!("; {}", excluded.cause);
    }
    text
}

fn last_line(report: &Report) -> String {
    let (elapsed, busy) = (duration(report.elapsed_seconds), report.average_cpus);
    let place = match report.remote_share() {
        (_, 0) => "all at home".to_owned(),
        (share, 1) => format!("{:.0}% of the work on 1 server", 100.0 * share),
        (share, count) => format!("{:.0}% of the work on {count} servers", 100.0 * share),
    };
    format!(
        "{elapsed}, {busy:.1} of {} CPUs busy, {place}",
        report.available_cpus
    )
}

/// Inserts lines above that of the cursor, which may hold a prompt or the program's unfinished output.
fn above_cursor(text: &str, width: usize) -> String {
    let rows: usize = text
        .lines()
        .map(|it| it.chars().count().div_ceil(width))
        .sum();
    // Index scrolls if necessary, and keeps the column. Then: up, save, insert, restore, down.
    let (room, text) = ("\x1bD".repeat(rows), text.replace('\n', "\r\n"));
    format!("{room}\x1b[{rows}A\x1b7\x1b[{rows}L\r{text}\x1b8\x1b[{rows}B")
}
