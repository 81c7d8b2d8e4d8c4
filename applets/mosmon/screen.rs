//! The terminal: raw while the monitor runs, as it was afterwards, whatever ends it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use crate::sys::socket::wait_readable;
use crate::sys::unix::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SignalFd};
use crossterm::style::{Attribute, Color, Print, ResetColor, SetAttribute, SetForegroundColor};
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};
use crossterm::{cursor, execute, queue};

use super::draw::{Picture, Style};
use super::keys::{Keys, Pressed};
use super::view::Key;

/// How often the window's size is looked at.
const LOOK: Duration = Duration::from_millis(200);

/// What came from the terminal.
pub enum Input {
    Key(Key),
    Resized,
    /// Control-C.
    Interrupted,
    /// A signal that ends programs.
    Ended(i32),
    Nothing,
}

/// The terminal, taken over.
pub struct Screen {
    /// Standard input without a buffer: what is not read yet can be waited for.
    keyboard: File,
    out: io::Stdout,
    colours: bool,
    keys: Keys,
    /// As it was when it was last looked at.
    size: (usize, usize),
    /// Those that would end this before the terminal is as it was.
    signals: SignalFd,
}

/// What a terminal can do, by its name (`TERM`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ability {
    /// Text, line by line.
    Lines,
    /// It can be drawn on.
    Monochrome,
    Colours,
}

impl Ability {
    /// What `TERM` says, and `NO_COLOR`.
    pub fn of(term: &str, no_color: &str) -> Ability {
        // Those of Digital, and what is called monochrome: they would take the numbers of colours for something else.
        let plain = term.starts_with("vt") || term.ends_with("-m") || term.ends_with("-mono");
        match term {
            "" | "dumb" | "unknown" => Ability::Lines,
            _ if plain || !no_color.is_empty() => Ability::Monochrome,
            _ => Ability::Colours,
        }
    }

    pub fn of_this() -> Ability {
        let variable = |name| std::env::var_os(name).unwrap_or_default();
        Ability::of(
            &variable("TERM").to_string_lossy(),
            &variable("NO_COLOR").to_string_lossy(),
        )
    }
}

impl Screen {
    /// Takes the terminal.
    ///
    /// # Errors
    ///
    /// When it is none, or cannot do what is needed.
    pub fn open() -> io::Result<Screen> {
        let signals = SignalFd::new(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM])?;
        let keyboard = io::stdin().as_fd().try_clone_to_owned()?.into();
        terminal::enable_raw_mode()?;
        let mut screen = Screen {
            keyboard,
            out: io::stdout(),
            colours: Ability::of_this() == Ability::Colours,
            keys: Keys::default(),
            size: (0, 0),
            signals,
        };
        screen.size = screen.size()?;
        execute!(screen.out, EnterAlternateScreen, cursor::Hide)?;
        Ok(screen)
    }

    /// Columns and rows.
    ///
    /// # Errors
    ///
    /// When the terminal is gone.
    pub fn size(&self) -> io::Result<(usize, usize)> {
        let (columns, rows) = terminal::size()?;
        Ok((columns.max(1).into(), rows.max(1).into()))
    }

    /// Shows a picture; `anew` also where the terminal should show it already.
    ///
    /// # Errors
    ///
    /// When the terminal is gone.
    pub fn show(&mut self, picture: &Picture, anew: bool) -> io::Result<()> {
        if anew {
            queue!(self.out, Clear(ClearType::All))?;
        }
        for row in 0..picture.rows {
            queue!(self.out, cursor::MoveTo(0, row as u16))?;
            self.row(picture.row(row))?;
            queue!(self.out, Clear(ClearType::UntilNewLine))?;
        }
        self.out.flush()
    }

    /// A row without the blanks at its end: the last column would make some terminals scroll.
    fn row(&mut self, cells: &[(char, Style)]) -> io::Result<()> {
        let end = cells
            .iter()
            .rposition(|(c, _)| *c != ' ')
            .map_or(0, |last| last + 1);
        for run in cells[..end].chunk_by(|one, other| one.1 == other.1) {
            let text: String = run.iter().map(|(c, _)| *c).collect();
            self.style(run[0].1)?;
            queue!(
                self.out,
                Print(text),
                SetAttribute(Attribute::Reset),
                ResetColor
            )?;
        }
        Ok(())
    }

    fn style(&mut self, style: Style) -> io::Result<()> {
        if style == Style::Strong {
            queue!(self.out, SetAttribute(Attribute::Bold))?;
        }
        let colour = match style {
            Style::Low => Color::Green,
            Style::Middle => Color::Yellow,
            Style::High | Style::Dead => Color::Red,
            Style::Free => Color::Blue,
            Style::Plain | Style::Strong => return Ok(()),
        };
        if self.colours {
            queue!(self.out, SetForegroundColor(colour))?;
        }
        Ok(())
    }

    /// The next thing that comes within `patience`.
    ///
    /// # Errors
    ///
    /// When the terminal is gone.
    pub fn input(&mut self, patience: Duration) -> io::Result<Input> {
        let until = Instant::now() + patience;
        loop {
            match self.keys.next() {
                Some(Pressed::Key(key)) => return Ok(Input::Key(key)),
                Some(Pressed::Interrupt) => return Ok(Input::Interrupted),
                None => {}
            }
            if let Some(signal) = self.signals.take() {
                return Ok(Input::Ended(signal));
            }
            let size = self.size()?;
            if size != self.size {
                self.size = size;
                return Ok(Input::Resized);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(Input::Nothing);
            }
            if wait_readable(&self.keyboard, left.min(LOOK))? {
                self.read()?;
            }
        }
    }

    fn read(&mut self) -> io::Result<()> {
        let mut bytes = [0; 256];
        match self.keyboard.read(&mut bytes)? {
            0 => Err(io::Error::other("the terminal was closed")),
            n => {
                self.keys.push(&bytes[..n]);
                Ok(())
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Nothing can be done about a terminal that is gone.
        let _ = execute!(self.out, LeaveAlternateScreen, cursor::Show);
        let _ = terminal::disable_raw_mode();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminals_are_known_by_their_names() {
        for (term, no_color, ability) in [
            ("", "", Ability::Lines),
            ("dumb", "", Ability::Lines),
            ("vt100", "", Ability::Monochrome),
            ("xterm-mono", "", Ability::Monochrome),
            ("xterm-256color", "", Ability::Colours),
            ("xterm", "1", Ability::Monochrome),
            ("linux", "", Ability::Colours),
        ] {
            assert_eq!(Ability::of(term, no_color), ability, "{term} {no_color}");
        }
    }
}
