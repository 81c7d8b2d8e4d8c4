//! Queries to the name service switch. A static binary cannot load its modules, so `getent` does.

use std::io::{self, ErrorKind, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The output of `getent ARGS`: empty if there is no such entry, or `getent` is not installed.
///
/// # Errors
///
/// `TimedOut` if it is silent for `timeout`.
pub fn getent(args: &[&str], timeout: Duration) -> io::Result<String> {
    output_of("getent", args, timeout)
}

fn output_of(program: &str, args: &[&str], timeout: Duration) -> io::Result<String> {
    let (mut reader, writer) = UnixStream::pair()?;
    reader.set_read_timeout(Some(timeout))?;
    let spawned = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stdout(OwnedFd::from(writer))
        .stderr(Stdio::null())
        .spawn();
    let mut child = match spawned {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(String::new()),
        spawned => spawned?,
    };
    let mut output = Vec::new();
    let result = reader.read_to_end(&mut output);
    if result.is_err() {
        let _ = child.kill();
    }
    // In mosd, the event loop may reap the child first.
    let _ = child.wait();
    match result {
        Ok(_) => Ok(String::from_utf8_lossy(&output).into_owned()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_query_times_out_and_a_missing_program_finds_nothing() {
        let query = |program| output_of(program, &["1000"], Duration::from_millis(1));
        assert_eq!(query("sleep").unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(query("/no/such/getent").unwrap(), "");
    }
}
