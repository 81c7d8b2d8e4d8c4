//! Pipes and child processes with timeouts.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use crate::sys::socket::{wait_readable, wait_writable};
use crate::sys::{process, unix};

/// A pipe that polls as writable takes this many bytes without blocking.
const PIPE_BUF: usize = 4096;
/// How long a process may take to exit when it has been told to.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A pipe on which each read and write fails with `TimedOut` after the given time, if any.
pub struct Pipe<'a, P>(pub &'a mut P, pub Option<Duration>);

impl<P: Read + AsRawFd> Read for Pipe<'_, P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.1 {
            Some(limit) if !wait_readable(self.0, limit)? => Err(timed_out(limit)),
            _ => self.0.read(buffer),
        }
    }
}

impl<P: Write + AsRawFd> Write for Pipe<'_, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.1 {
            Some(limit) if !wait_writable(self.0, limit)? => Err(timed_out(limit)),
            Some(_) => self.0.write(&bytes[..bytes.len().min(PIPE_BUF)]),
            None => self.0.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Like [`Child::wait`], but ends the process after `limit` and fails with `TimedOut`. A process
/// that is blocked in the kernel is not reaped.
pub fn wait(child: &mut Child, limit: Duration) -> io::Result<ExitStatus> {
    child.stdin = None;
    let pid = child.id() as i32;
    let pidfd = process::pidfd_open(pid).inspect_err(|_| drop(child.kill()))?;
    if wait_readable(&pidfd, limit)? {
        return child.wait();
    }
    // SIGTERM lets a password prompt restore the terminal.
    for signal in [unix::SIGTERM, unix::SIGKILL] {
        unix::kill(pid, signal)?;
        if wait_readable(&pidfd, EXIT_TIMEOUT)? {
            child.wait()?;
            break;
        }
    }
    Err(timed_out(limit))
}

/// Like [`Command::output`] with the timeout of [`wait`]. It does not wait for daemons that have
/// inherited the command's output.
pub fn output(command: &mut Command, limit: Duration) -> io::Result<Output> {
    let (stdout, stderr) = (unix::memfd(c"stdout")?, unix::memfd(c"stderr")?);
    command.stdin(Stdio::null());
    command.stdout(stdout.try_clone()?);
    command.stderr(stderr.try_clone()?);
    let contents = |mut file: File| {
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes).map(|_| bytes)
    };
    Ok(Output {
        status: wait(&mut command.spawn()?, limit)?,
        stdout: contents(stdout)?,
        stderr: contents(stderr)?,
    })
}

fn timed_out(limit: Duration) -> io::Error {
    let what = format!("no response for {} s", limit.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::spawn::fresh;

    const SHORT: Duration = Duration::from_millis(10);

    #[test]
    fn a_partial_message_times_out() {
        let (mut reader, mut writer) = io::pipe().unwrap();
        let mut message = vec![0; 4 << 20];
        let written = Pipe(&mut writer, Some(SHORT)).write_all(&message);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let read = Pipe(&mut reader, Some(SHORT)).read_exact(&mut message);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_process_that_does_not_exit_is_ended() {
        let mut child = fresh("sleep").arg("1000").spawn().unwrap();
        let error = wait(&mut child, SHORT).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(child.try_wait().unwrap().is_some());
    }

    #[test]
    fn a_daemon_that_keeps_the_output_open_is_not_awaited() {
        let mut shell = fresh("sh");
        shell.args(["-c", "sleep 1000 & printf $!"]);
        let pid = output(&mut shell, Duration::from_secs(60)).unwrap().stdout;
        let pid = String::from_utf8(pid).unwrap().parse().unwrap();
        assert!(unix::kill(pid, unix::SIGKILL).is_ok());
    }
}
