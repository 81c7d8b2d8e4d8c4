//! The last line of a terminal on which others write too: what they write scrolls above it, and never joins it.

use std::io::{self, IsTerminal};

use crate::sys::unix;

use crate::applets::mosmon::Ability;

/// The terminal's descriptor.
const ERRORS: i32 = 2;

/// It is ours from the first text until [`Bottom::leave`].
#[derive(Default)]
pub struct Bottom {
    /// Lines of the terminal when it was taken.
    rows: Option<usize>,
}

impl Bottom {
    /// Shows `text` there, where the terminal has such a line.
    pub fn show(&mut self, text: &str) {
        let size = unix::terminal_size(ERRORS).filter(|(rows, _)| *rows > 1);
        let Some((rows, columns)) = size.filter(|_| Ability::of_this() != Ability::Lines) else {
            return;
        };
        if self.rows != Some(rows) {
            // All lines scroll; the cursor is to stand above the last one.
            eprint!("\x1b7\x1b[r\x1b8\x1bD\x1b[A");
            self.rows = Some(rows);
        }
        let (above, text) = (rows - 1, text.chars().take(columns).collect::<String>());
        eprint!("\x1b7\x1b[1;{above}r\x1b[{rows};1H\x1b[K{text}\x1b8");
    }

    /// Clears it, and leaves it to the others.
    pub fn leave(&mut self) {
        if let Some(rows) = self.rows.take() {
            eprint!("\x1b7\x1b[r\x1b[{rows};1H\x1b[K\x1b8");
        }
    }
}

impl Drop for Bottom {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Writes a line on the terminal, if standard error is one; below what others have begun and not ended.
pub fn last_word(text: &str) {
    if io::stderr().is_terminal() {
        let columns = unix::terminal_size(ERRORS).map_or(0, |(_, columns)| columns);
        // So many blanks fill an empty line, and otherwise end in the next one.
        eprint!("{:columns$}\r\x1b[K{text}\n", "");
    }
}
