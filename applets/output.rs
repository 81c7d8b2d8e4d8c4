//! What commands print. The macros of the standard library panic when nobody takes it; `#[macro_use]` puts these in their place everywhere.
//!
//! `println!` and `eprintln!` replace control characters. Use `print!` and `eprint!` for escape sequences.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;

use crate::sys::launch::plain;
use crate::sys::unix;

macro_rules! print {
    ($($text:tt)*) => { $crate::applets::output::print(format_args!($($text)*)) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", $crate::sys::terminal::printable(format_args!($($text)*))) };
}

macro_rules! eprint {
    ($($text:tt)*) => { $crate::applets::output::tell(format_args!($($text)*)) };
}

macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($text:tt)*) => { eprint!("{}\n", $crate::sys::terminal::printable(format_args!($($text)*))) };
}

/// The command that this process is.
static NAME: OnceLock<&str> = OnceLock::new();

/// Says which command this process is.
pub fn is_of(name: &'static str) {
    // It is one command from its start to its end.
    let _ = NAME.set(name);
}

/// Standard output. A command that cannot write there ends: without a word if its reader has seen enough.
pub struct Output;

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(bytes).unwrap_or_else(end);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().unwrap_or_else(end);
        Ok(())
    }
}

fn end(error: io::Error) {
    if error.kind() == ErrorKind::BrokenPipe {
        unix::end_by_closed_pipe();
    }
    let name = NAME.get().unwrap_or(&"mos");
    eprintln!("{name}: cannot write: {}", plain(&error));
    std::process::exit(1)
}

/// Writes to standard output.
pub fn print(text: Arguments) {
    // It has no errors.
    let _ = Output.write_fmt(text);
}

/// Writes to standard error. What cannot be said there can be said nowhere, and is no reason to leave work undone.
pub fn tell(text: Arguments) {
    let _ = io::stderr().write_fmt(text);
}
