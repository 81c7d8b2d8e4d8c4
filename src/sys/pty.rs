//! Pseudo-terminals: a master, and the terminal that others see.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::mem::zeroed;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use super::errno::check;
use super::mem::word32;
use super::poll::{self, Interest};

/// So many bytes a master has ready at most; more wait behind them.
const READY: usize = 4095;
/// Written in pieces of this size, the most fits into the kernel's buffers.
const PIECE: usize = 1792;
/// How long the kernel may take to carry bytes to a master.
const CARRIED: Duration = Duration::from_secs(10);

/// What a terminal is set to: modes, and lines and columns.
pub type Modes = (Vec<u8>, Vec<u8>);

const SIZE: usize = size_of::<libc::winsize>();
const TERMIOS: usize = size_of::<libc::termios>();

/// Which terminal a device number is, if it is one of a pseudo-terminal; in the form of `/proc/PID/stat` as well as in that of `stat`.
pub fn number(device: u64) -> Option<u32> {
    const FIRST: u32 = 136;
    const LAST: u32 = 143;
    let (major, minor) = (libc::major(device), libc::minor(device));
    (FIRST..=LAST).contains(&major).then_some(minor)
}

fn ask(terminal: &File, what: libc::Ioctl, len: usize) -> io::Result<Vec<u8>> {
    // More than any of them has.
    let mut bytes = vec![0; 256];
    // SAFETY: the kernel writes what `what` gives, which is shorter than this live buffer.
    check(i64::from(unsafe {
        libc::ioctl(terminal.as_raw_fd(), what, bytes.as_mut_ptr())
    }))?;
    bytes.truncate(len);
    Ok(bytes)
}

fn tell(terminal: &File, what: libc::Ioctl, value: &[u8]) -> io::Result<()> {
    let mut bytes = value.to_vec();
    bytes.resize(256, 0);
    // SAFETY: the kernel reads what `what` takes, which is shorter than this live buffer.
    check(i64::from(unsafe {
        libc::ioctl(terminal.as_raw_fd(), what, bytes.as_ptr())
    }))
    .map(drop)
}

/// What a terminal is set to.
///
/// # Errors
///
/// When it is none.
pub fn modes(terminal: &File) -> io::Result<Modes> {
    Ok((
        ask(terminal, libc::TCGETS, TERMIOS)?,
        ask(terminal, libc::TIOCGWINSZ, SIZE)?,
    ))
}

/// Sets it to that.
///
/// # Errors
///
/// When it is none.
pub fn set_modes(terminal: &File, (modes, size): &Modes) -> io::Result<()> {
    tell(terminal, libc::TCSETS, modes)?;
    tell(terminal, libc::TIOCSWINSZ, size)
}

/// A new pseudo-terminal: its master, and the name of its terminal.
///
/// # Errors
///
/// When there is none left.
pub fn create() -> io::Result<(File, String)> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(libc::O_NOCTTY);
    let master = options.open("/dev/ptmx")?;
    tell(&master, libc::TIOCSPTLCK, &[0])?;
    let name = terminal_of(&master)?;
    Ok((master, name))
}

/// The name of a master's terminal.
///
/// # Errors
///
/// When it is no master.
pub fn terminal_of(master: &File) -> io::Result<String> {
    let number = ask(master, libc::TIOCGPTN, 4)?;
    let number = number.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes));
    Ok(format!("/dev/pts/{}", number.unwrap_or(0)))
}

/// Opens a terminal, which does not become that of this session.
///
/// # Errors
///
/// Those of `open`.
pub fn open(name: &str) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
    options
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(name)
}

/// What has been written to a terminal and not been read from its master, which nobody may use meanwhile. It is taken out and put back.
///
/// # Errors
///
/// When the terminal is full: as much might not fit a second time.
pub fn written(master: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if waiting(master)? == 0 {
        return Ok(bytes);
    }
    let terminal = open(&terminal_of(master)?)?;
    if waiting(master)? >= READY && !is_ready(&terminal, Interest::Write, Duration::ZERO)? {
        return Err(io::Error::other(
            "a terminal's buffer is full of unread data",
        ));
    }
    while let there @ 1.. = waiting(master)? {
        let mut part = vec![0; there];
        let len = { master }.read(&mut part)?;
        bytes.extend(&part[..len]);
    }
    write_as_it_is(master, &bytes)?;
    Ok(bytes)
}

/// How many bytes can be read at once. The kernel carries them to a master by and by; a poll that would find none waits for that.
fn waiting(master: &File) -> io::Result<usize> {
    is_ready(master, Interest::Read, Duration::ZERO)?;
    let count = ask(master, libc::FIONREAD, 4)?;
    Ok(word32(&count, 0) as usize)
}

fn is_ready(file: &File, interest: Interest, within: Duration) -> io::Result<bool> {
    Ok(poll::wait(&[(file.as_raw_fd(), interest)], Some(within))?[0])
}

/// Writes what the terminal has room for as soon as the kernel has carried on what it can.
fn write_all(terminal: &mut File, mut bytes: &[u8]) -> io::Result<()> {
    let until = Instant::now() + CARRIED;
    while !bytes.is_empty() {
        match terminal.write(&bytes[..bytes.len().min(PIECE)]) {
            Ok(len) => bytes = &bytes[len..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && Instant::now() < until => {
                // Only a reader would end this wait.
                is_ready(terminal, Interest::Write, Duration::from_millis(1))?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes to the terminal of a master what is to be read there just so.
///
/// # Errors
///
/// Those of the terminal.
pub fn write_as_it_is(master: &File, bytes: &[u8]) -> io::Result<()> {
    let mut terminal = open(&terminal_of(master)?)?;
    let before = ask(&terminal, libc::TCGETS, TERMIOS)?;
    // SAFETY: all-zero is a valid `termios`, and the kernel has given as many bytes as it has.
    let mut raw: libc::termios = unsafe { zeroed() };
    // SAFETY: both are `TERMIOS` bytes long.
    unsafe { std::ptr::copy_nonoverlapping(before.as_ptr(), (&raw mut raw).cast(), TERMIOS) };
    raw.c_oflag &= !libc::OPOST;
    // SAFETY: a `termios` is plain numbers without gaps that matter.
    let words = unsafe { std::slice::from_raw_parts((&raw const raw).cast::<u8>(), TERMIOS) };
    tell(&terminal, libc::TCSETS, words)?;
    let written = write_all(&mut terminal, bytes);
    tell(&terminal, libc::TCSETS, &before)?;
    written
}

/// Makes it the terminal of this process's session, which it leads.
///
/// # Errors
///
/// When it is another one's.
pub fn take(terminal: &File) -> io::Result<()> {
    // SAFETY: takes no pointers.
    let taken = unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0) };
    check(i64::from(taken)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_seen_as_it_is_and_stays() {
        let (mut master, name) = create().unwrap();
        let mut terminal = open(&name).unwrap();
        let modes = modes(&terminal).unwrap();
        terminal.write_all(b"a\nb").unwrap();
        assert_eq!(written(&master).unwrap(), b"a\r\nb");
        assert_eq!(written(&master).unwrap(), b"a\r\nb");
        assert_eq!(super::modes(&terminal).unwrap(), modes);
        let mut read = [0; 4];
        master.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"a\r\nb");
        set_modes(&terminal, &modes).unwrap();
    }

    #[test]
    fn more_than_is_read_at_once_stays_in_order() {
        let (master, name) = create().unwrap();
        let mut terminal = open(&name).unwrap();
        let text: Vec<u8> = (0..10_000).map(|at| b'a' + (at % 23) as u8).collect();
        write_all(&mut terminal, &text).unwrap();
        assert!(written(&master).unwrap() == text && written(&master).unwrap() == text);
    }

    #[test]
    fn a_full_terminal_is_refused_and_left_as_it_is() {
        let (mut master, name) = create().unwrap();
        let mut terminal = open(&name).unwrap();
        let mut len = 0;
        // It is full when it takes no more although the master has all that it can have.
        loop {
            let is_carried = waiting(&master).unwrap() >= READY;
            match terminal.write(b"ab") {
                Ok(more) => len += more,
                Err(_) if is_carried => break,
                Err(_) => {}
            }
        }
        let refused = written(&master).is_err();
        master.read_exact(&mut vec![0; len]).unwrap();
        assert_eq!((refused, waiting(&master).unwrap()), (true, 0));
    }
}
