//! The launcher's ssh process.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::OwnedFd;
use std::process::Child;
use std::sync::mpsc;
use std::time::Duration;

use libc::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};

use super::background;
use super::remote::AGENT;
use crate::ssh::{self, sharing};
use crate::sys::terminal::printable;
use crate::sys::unix::SignalFd;
use crate::sys::{process, socket, spawn, timeout};

/// ssh gives up after three of these without an answer.
pub const ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long ssh may take to exit once it is no longer needed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// ssh stays in this process group so that it can prompt, but these signals are meant for the job.
const FOR_THE_JOB: [i32; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2];

/// Dropping it ends ssh.
pub struct Transport {
    ssh: Option<Child>,
    /// The session uses a master connection, to which its `ServerAliveInterval` does not apply.
    pub is_shared: bool,
    /// Disconnects when all of ssh's messages have been shown.
    messages: mpsc::Receiver<()>,
}

impl Transport {
    /// Starts the agent on `host`. Also returns its standard output and input.
    pub fn connect(
        host: &str,
        progress: &mut dyn FnMut(u64, u64),
    ) -> io::Result<(Transport, File, File)> {
        // ssh would make an inherited stderr non-blocking for all processes that share it.
        let (mut errors, stderr) = io::pipe()?;
        let (shown, messages) = mpsc::channel();
        background(Box::new(move || {
            let mut text = [0; 4096];
            while let Ok(len @ 1..) = errors.read(&mut text) {
                show(&String::from_utf8_lossy(&text[..len]));
            }
            drop(shown);
        }))?;
        let (mut command, master) = sharing::command_for(host);
        let mut transport = Transport {
            ssh: None,
            is_shared: master.is_used(),
            messages,
        };

        let interval = timeout::scaled(ALIVE_INTERVAL).as_secs();
        command.arg(format!("-oServerAliveInterval={interval}"));
        command.args(["-oForwardAgent=no", "-oForwardX11=no"]);
        command.stderr(stderr);
        let original = SignalFd::new(&FOR_THE_JOB)?.before();
        spawn::with_signal_mask(&mut command, SignalFd::new(&[])?.before());
        original.apply()?;
        // Unlike SIGKILL, this lets a password prompt restore the terminal.
        spawn::dies_with_us(&mut command, SIGALRM);

        let session = ssh::start(command, host, &["mrc", AGENT].map(OsStr::new), progress)?;
        transport.ssh = Some(session.child);
        let (reader, writer) = (OwnedFd::from(session.stdout), OwnedFd::from(session.stdin));
        Ok((transport, reader.into(), writer.into()))
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        if let Some(ssh) = &mut self.ssh {
            let _ = process::pidfd_open(ssh.id() as i32)
                .and_then(|exited| socket::wait_readable(&exited, EXIT_TIMEOUT));
            let _ = ssh.kill().and_then(|()| ssh.wait());
        }
        let _ = self.messages.recv_timeout(EXIT_TIMEOUT);
    }
}

/// Writes untrusted text to stderr, which may be a terminal in raw mode.
pub fn show(text: &str) {
    let mut text = printable(text.replace('\r', ""));
    if io::stderr().is_terminal() {
        text = text.replace('\n', "\r\n");
    }
    let _ = io::stderr().write_all(text.as_bytes());
}
