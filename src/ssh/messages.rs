//! Shows what ssh prints during a login: banners, and the instructions for a second factor.
//!
//! ssh's standard error is a file in memory, because ssh may outlive its caller, and its last line
//! explains a failure.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::termios::tcgetwinsize;

use crate::sys::terminal::printable;

const INTERVAL: Duration = Duration::from_millis(5);
/// Most characters from here on take two columns.
const FIRST_WIDE: char = '\u{2e80}';

/// Copies `stderr` to this process's standard error while `login` runs.
pub(crate) fn show_during<T>(stderr: &File, login: impl FnOnce() -> T) -> T {
    let mut offset = 0;
    let result = thread::scope(|scope| {
        let (_running, finished) = mpsc::channel::<()>();
        let offset = &mut offset;
        // Without a thread, the text appears after the login.
        let _ = thread::Builder::new().spawn_scoped(scope, move || {
            while finished.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                show_new(stderr, offset);
            }
        });
        login()
    });
    show_new(stderr, &mut offset);
    result
}

fn show_new(file: &File, offset: &mut u64) {
    let (mut bytes, mut buffer) = (Vec::new(), [0; 4096]);
    while let Ok(count @ 1..) = file.read_at(&mut buffer, *offset) {
        bytes.extend(&buffer[..count]);
        *offset += count as u64;
    }
    let text = printable(String::from_utf8_lossy(&bytes).replace('\r', ""));
    let text = match terminal_width() {
        Some(width) => text.lines().map(|it| above_cursor(it, width)).collect(),
        None => text,
    };
    let _ = io::stderr().write_all(text.as_bytes());
}

/// `None` unless the standard error is a terminal that can move its cursor.
fn terminal_width() -> Option<usize> {
    let columns = tcgetwinsize(io::stderr()).ok()?.ws_col;
    let is_dumb = std::env::var_os("TERM").is_none_or(|it| it == "dumb");
    (columns > 0 && !is_dumb).then_some(columns.into())
}

/// Inserts `line` above the cursor's row. ssh writes its prompt directly to the terminal, so the
/// prompt is usually there before the text that should precede it.
fn above_cursor(line: &str, width: usize) -> String {
    let cells = |c| match c {
        '\t' => 8,
        FIRST_WIDE.. => 2,
        _ => 1,
    };
    let rows = line
        .chars()
        .map(cells)
        .sum::<usize>()
        .div_ceil(width)
        .max(1);
    // Scroll if necessary and return, save the cursor, insert rows, and follow the old row down.
    let scroll = "\x1bD".repeat(rows);
    format!("{scroll}\x1b[{rows}A\x1b7\x1b[{rows}L\r{line}\r\n\x1b8\x1b[{rows}B")
}
