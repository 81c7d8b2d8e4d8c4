//! Runs this binary on another machine through the system's `ssh`.
//!
//! One connection does everything. The login shell gets a fixed command that sh, csh and fish parse
//! alike. That command reads `bootstrap.sh` and the arguments from stdin. The script looks for a
//! cached copy of this build, asks for one if there is none, and executes it. Its messages carry a
//! prefix, so that the output of shell startup files can be skipped.

mod build_id;
pub(crate) mod messages;
pub(crate) mod sharing;
pub(crate) mod timed;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::sys::terminal::printable;
use crate::sys::unix::SignalMask;
use crate::sys::{process_limit, spawn};

pub use build_id::{build_id, build_id_of};
use timed::Pipe;

const BINARY: &str = "/proc/self/exe";
const LOGIN_COMMAND: &str = r#"exec /bin/sh -c 'read -r mos_script && eval "$mos_script"'"#;
/// With this as its last argument, the remote command prints the [`build_id`].
pub(crate) const BUILD_OPTION: &str = "--build-id";
const PREFIX: &str = "mos-bootstrap: ";
/// Limit in bytes for the output of shell startup files.
const MAX_SKIPPED: u64 = 1 << 20;
/// For a login that may prompt. By default, sshd gives up sooner.
pub(crate) const PROMPT_TIMEOUT: Duration = Duration::from_secs(300);

/// This binary, running on another machine.
#[derive(Debug)]
pub struct Session {
    /// The ssh process, which the caller must wait for. Its exit status is that of the remote
    /// process, or 255.
    pub child: Child,
    pub stdin: ChildStdin,
    /// Carries only what the remote binary writes.
    pub stdout: ChildStdout,
    /// Whether the binary had to be copied.
    pub copied: bool,
}

/// The ssh command to pass to [`start`]. `MOS_SSH` replaces `ssh` with a program and its options,
/// separated by spaces. The caller may add options, redirect stderr and set process attributes.
#[must_use]
pub fn command() -> Command {
    let custom = std::env::var_os("MOS_SSH").unwrap_or_default();
    let words = custom.as_bytes().split(u8::is_ascii_whitespace);
    let mut words = words.filter(|word| !word.is_empty()).map(OsStr::from_bytes);
    let mut ssh = Command::new(words.next().unwrap_or(OsStr::new("ssh")));
    // The link process blocks SIGTERM, with which it ends ssh.
    spawn::with_signal_mask(&mut ssh, SignalMask::empty());
    // Override the settings that are meant for interactive logins.
    ssh.args(words)
        .args(["-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes"]);
    ssh
}

/// Runs `mos ARGS...` on `host`, which is any destination that ssh accepts. While the binary is
/// copied, `progress` is called with the bytes sent and the total.
///
/// # Errors
///
/// If the login fails or the host cannot run the binary; ssh has then been reaped. The message does
/// not name the host, and ssh writes its own diagnostics to its stderr.
pub fn start(
    ssh: Command,
    host: &str,
    args: &[&OsStr],
    progress: &mut dyn FnMut(u64, u64),
) -> io::Result<Session> {
    start_within(ssh, host, args, progress, None)
}

/// Like [`start`], with a limit for how long the host may be silent.
///
/// # Errors
///
/// Also if that time is exceeded.
pub fn start_within(
    ssh: Command,
    host: &str,
    args: &[&OsStr],
    progress: &mut dyn FnMut(u64, u64),
    timeout: Option<Duration>,
) -> io::Result<Session> {
    let size = std::fs::metadata(BINARY)?.len();
    let script = script(&build_id()?, size, args);
    run(
        ssh,
        host,
        &script,
        &mut |sent| progress(sent, size),
        timeout,
    )
}

/// Like [`start_within`], through a `launcher` such as srun that executes its arguments on another
/// machine. Nothing is copied if this build has the same pathname there.
pub(crate) fn start_through(
    mut launcher: Command,
    args: &[&OsStr],
    progress: &mut dyn FnMut(u64, u64),
    timeout: Option<Duration>,
) -> io::Result<Session> {
    let (build, size) = (build_id()?, std::fs::metadata(BINARY)?.len());
    // In a directory such as /tmp, the pathname may belong to another user.
    let shared = format!(
        r#"[ "$(stat -Lc %u "$0")" = {owner} ] && [ "$("$0" "$@" {BUILD_OPTION} </dev/null)" = {build} ]"#,
        owner = std::fs::metadata(BINARY)?.uid()
    );
    let code = format!(
        r#"if {{ {shared}; }} 2>/dev/null; then read -r mos_script; echo {PREFIX}ready; exec "$0" "$@"; fi
        {LOGIN_COMMAND}"#
    );
    launcher.args(["/bin/sh", "-c", &code]);
    let mut session = Session::spawn(launcher.arg(std::env::current_exe()?).args(args))?;
    let script = script(&build, size, args);
    match bootstrap(
        &mut session,
        &script,
        &mut |sent| progress(sent, size),
        timeout,
    ) {
        Ok(copied) => Ok(Session { copied, ..session }),
        Err(error) => {
            let _ = session.close();
            Err(error)
        }
    }
}

/// Whether ssh's message is about a failure that a prompt could have avoided.
pub(crate) fn is_refusal(text: &str) -> bool {
    [
        "Permission denied (",
        "Host key verification failed",
        "Too many authentication failures",
    ]
    .iter()
    .any(|message| text.contains(message))
}

/// Runs one line of sh on `host`, and copies nothing.
pub(crate) fn start_command(
    ssh: Command,
    host: &str,
    command: &str,
    timeout: Option<Duration>,
) -> io::Result<Session> {
    let script = format!("echo {PREFIX}ready; exec {command}\n");
    run(ssh, host, script.as_bytes(), &mut |_| {}, timeout)
}

fn run(
    mut ssh: Command,
    host: &str,
    script: &[u8],
    progress: &mut dyn FnMut(u64),
    timeout: Option<Duration>,
) -> io::Result<Session> {
    ssh.args(["--", host, LOGIN_COMMAND]);
    let mut session = Session::spawn(&mut ssh).map_err(|error| {
        let program = ssh.get_program().display();
        let failure = format!("cannot run {program}: {error}");
        io::Error::other(match error.kind() {
            io::ErrorKind::WouldBlock => process_limit::explain(failure),
            _ => format!("{failure}; install the OpenSSH client"),
        })
    })?;
    match bootstrap(&mut session, script, progress, timeout) {
        Ok(copied) => Ok(Session { copied, ..session }),
        Err(error) => Err(session.abort(error)),
    }
}

/// Returns whether the binary was copied.
fn bootstrap(
    session: &mut Session,
    script: &[u8],
    progress: &mut dyn FnMut(u64),
    timeout: Option<Duration>,
) -> io::Result<bool> {
    let mut stdin = Pipe(&mut session.stdin, timeout);
    let mut stdout = Pipe(&mut session.stdout, timeout);
    stdin.write_all(script)?;
    let mut copied = false;
    loop {
        match next_message(&mut stdout)?.as_str() {
            "ready" => return Ok(copied),
            "send" => send_binary(&mut stdin, progress)?,
            failure => return Err(io::Error::other(printable(failure))),
        }
        copied = true;
    }
}

fn send_binary(stdin: &mut dyn Write, progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let mut binary = File::open(BINARY)?;
    let mut buffer = vec![0; 256 << 10];
    let mut sent = 0;
    while let count @ 1.. = binary.read(&mut buffer)? {
        stdin.write_all(&buffer[..count])?;
        sent += count as u64;
        progress(sent);
    }
    Ok(())
}

impl Session {
    pub(crate) fn spawn(command: &mut Command) -> io::Result<Session> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Session {
            stdin: child.stdin.take().expect("stdin is piped"),
            stdout: child.stdout.take().expect("stdout is piped"),
            child,
            copied: false,
        })
    }

    fn close(mut self) -> io::Result<ExitStatus> {
        drop((self.stdin, self.stdout));
        timed::wait(&mut self.child, timed::EXIT_TIMEOUT)
    }

    /// Reaps ssh. If it ended by itself, its exit status says more than `error`.
    fn abort(self, error: io::Error) -> io::Error {
        use io::ErrorKind::{BrokenPipe, TimedOut, UnexpectedEof};
        let ended = matches!(error.kind(), BrokenPipe | UnexpectedEof);
        match self.close() {
            Ok(status) if ended => io::Error::other(match status.code() {
                Some(255) | None => "the ssh connection failed".to_owned(),
                Some(code) => format!(
                    "the login ended with status {code} before mos started; \
                     the account must be allowed to run /bin/sh"
                ),
            }),
            _ if error.kind() == TimedOut => io::Error::new(
                TimedOut,
                format!("{error}; check the host's home directory and shell startup files"),
            ),
            _ => error,
        }
    }
}

/// The line that [`LOGIN_COMMAND`] evaluates.
fn script(build: &str, size: u64, args: &[&OsStr]) -> Vec<u8> {
    // The default IFS is space, tab, newline.
    let mut line = format!("mos_nl=${{IFS#??}}; set -- {build} {size}").into_bytes();
    for arg in args {
        push_word(&mut line, arg.as_bytes());
    }
    // The shell reads one byte per syscall, so comments and indentation are not sent.
    let code = include_str!("bootstrap.sh").lines().map(str::trim);
    let code: Vec<&str> = code.filter(|line| !line.starts_with('#')).collect();
    line.extend(b"; eval");
    push_word(&mut line, code.join("\n").as_bytes());
    line.push(b'\n');
    line
}

/// Appends `word`, quoted for sh and without literal newlines.
fn push_word(line: &mut Vec<u8>, word: &[u8]) {
    line.extend(b" '");
    for &byte in word {
        match byte {
            b'\'' => line.extend(br"'\''"),
            b'\n' => line.extend(br#"'"$mos_nl"'"#),
            _ => line.push(byte),
        }
    }
    line.push(b'\'');
}

/// Reads the script's next message, and not a byte beyond it.
fn next_message(output: &mut dyn Read) -> io::Result<String> {
    let (mut line, mut byte) = (Vec::new(), [0]);
    for _ in 0..MAX_SKIPPED {
        output.read_exact(&mut byte)?;
        if byte != *b"\n" {
            line.extend(byte);
        } else if let Some((_, message)) = String::from_utf8_lossy(&line).split_once(PREFIX) {
            return Ok(message.to_owned());
        } else {
            line.clear();
        }
    }
    Err(io::Error::other(
        "the login shell printed more than 1 MiB; check its startup files",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banners_are_skipped_and_later_output_is_kept() {
        let mut output = &b"Welcome\xff\nno newline: mos-bootstrap: ready\ndata"[..];
        assert_eq!(next_message(&mut output).unwrap(), "ready");
        assert_eq!(output, b"data");
        assert!(next_message(&mut output).is_err());
        assert!(next_message(&mut io::repeat(b'x')).is_err());
    }

    #[test]
    fn arguments_may_contain_any_byte() {
        let word: Vec<u8> = (1..=255).collect();
        let mut line = b"mos_nl=${IFS#??}; printf %s".to_vec();
        push_word(&mut line, &word);
        line.push(b'\n');
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(&line).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", LOGIN_COMMAND]).stdin(reader);
        assert_eq!(shell.output().unwrap().stdout, word);
    }
}
