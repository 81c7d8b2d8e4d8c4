//! The password. While it is typed the terminal does not show it, and whatever ends this program gives the terminal back first.

use std::io::{self, BufRead, IsTerminal, Write};
use std::os::fd::AsRawFd;
use std::process::Command;

use crate::config::{Secret, save};
use crate::sys::poll::{Interest, wait_events};
use crate::sys::spawn;
use crate::sys::unix::{self, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SignalFd};

use super::Session;

impl<R: BufRead, W: Write> Session<R, W> {
    /// 7.3: the password.
    pub fn password(&mut self) -> io::Result<()> {
        let file = self.paths.secret();
        let is_new = !file.exists();
        if !is_new {
            self.talk.say("A secret is already set. To replace it while jobs are running, see secret.new in mosix(7).")?;
        }
        self.talk.say("All nodes of this cluster and its partners must have the same secret.\nAnyone who knows it can control all of them.")?;
        let mut first =
            self.hidden("New secret (\"random\" to generate one, <Enter> to cancel)")?;
        if first.is_empty() {
            return Ok(());
        }
        if first == "random" {
            first = String::from_utf8_lossy(&Secret::generate().0).into_owned();
            self.talk
                .say("  Copy the file to all other nodes, for example with scp -p.")?;
        } else if self.hidden("Retype the secret")? != first {
            return self
                .talk
                .say("  The secrets do not match; nothing was changed.");
        }
        if Secret(first.clone().into()).is_weak() {
            self.talk
                .say("  This secret is weak: use a random one, or at least 20 characters.")?;
        }
        match save(&file, &format!("{first}\n"), 0o600) {
            Ok(()) => {
                self.changed = true;
                self.talk.say(&format!("  Saved {}.", file.display()))?;
                if is_new {
                    self.require_encryption()?;
                }
                Ok(())
            }
            Err(why) => self.talk.say(&format!("  NOT written: {why}")),
        }
    }

    fn hidden(&mut self, question: &str) -> io::Result<String> {
        if !io::stdin().is_terminal() {
            return self.talk.ask(question);
        }
        let mut dark = Dark::begin()?;
        let answer = self.talk.ask_when(question, || dark.wait());
        drop(dark);
        // Nor was the end of the line shown.
        self.talk.say("")?;
        answer
    }
}

/// The terminal shows nothing while this lives.
struct Dark {
    signals: SignalFd,
}

impl Dark {
    fn begin() -> io::Result<Dark> {
        // With ^Z (SIGTSTP) the shell would have such a terminal: it waits.
        let signals = SignalFd::new(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM, unix::SIGTSTP])?;
        let dark = Dark { signals };
        dark.echo("-echo");
        Ok(dark)
    }

    /// Waits for something typed. A signal that is to end this program does so.
    fn wait(&mut self) -> io::Result<()> {
        loop {
            let fds = [
                (io::stdin().as_raw_fd(), Interest::Read),
                (self.signals.as_raw_fd(), Interest::Read),
            ];
            let events = wait_events(&fds, None)?;
            match self.signals.take() {
                Some(signal) if signal != unix::SIGTSTP => {
                    self.echo("echo");
                    self.signals.before().apply()?;
                    unix::kill(std::process::id() as i32, signal)?;
                }
                _ if events[0].any() => return Ok(()),
                _ => {}
            }
        }
    }

    fn echo(&self, mode: &str) {
        let mut stty = Command::new("stty");
        stty.arg(mode);
        spawn::with_signal_mask(&mut stty, self.signals.before());
        // Without stty the password is seen while it is typed, which is no reason not to go on.
        let _ = stty.status();
    }
}

impl Drop for Dark {
    fn drop(&mut self) {
        self.echo("echo");
        let _ = self.signals.before().apply();
    }
}
