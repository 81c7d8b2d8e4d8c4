//! The POSIX timers of a process.

use std::io;

use super::text;

/// One line group of `/proc/PID/timers`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timer {
    pub id: i32,
    /// Negative for clocks that count CPU time.
    pub clock: i32,
    /// The signal that it sends, and what that tells.
    pub signal: i32,
    pub value: u64,
    /// The thread that gets it; `None`: the process does.
    pub thread: Option<i32>,
    /// Nobody does.
    pub silent: bool,
}

/// POSIX timers of a process. Empty where the kernel does not tell.
pub fn timers(pid: i32) -> io::Result<Vec<Timer>> {
    match text(pid, "timers") {
        Ok(text) => Ok(parse_timers(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn parse_timers(text: &str) -> Vec<Timer> {
    let mut timers: Vec<Timer> = Vec::new();
    for line in text.lines() {
        let Some((key, value)) = line.split_once(':') else {
            continue;
        };
        let text = value.trim();
        let value = text.parse().unwrap_or(0);
        match (key, timers.last_mut()) {
            ("ID", _) => timers.push(Timer {
                id: value,
                ..Timer::default()
            }),
            ("ClockID", Some(timer)) => timer.clock = value,
            ("signal", Some(timer)) => {
                let (signal, told) = text.split_once('/').unwrap_or((text, ""));
                timer.signal = signal.parse().unwrap_or(0);
                timer.value = u64::from_str_radix(told, 16).unwrap_or(0);
            }
            ("notify", Some(timer)) => {
                timer.silent = text.starts_with("none/");
                timer.thread = text
                    .split_once("/tid.")
                    .and_then(|(_, tid)| tid.parse().ok());
            }
            _ => {}
        }
    }
    timers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_are_listed() {
        let text = "ID: 3\nsignal: 14/0\nnotify: signal/pid.1\nClockID: -6\nID: 4\nsignal: 10/0000000000007f0a\nnotify: signal/tid.9\nClockID: 1\n";
        assert_eq!(
            parse_timers(text),
            [
                Timer {
                    id: 3,
                    clock: -6,
                    signal: 14,
                    ..Timer::default()
                },
                Timer {
                    id: 4,
                    clock: 1,
                    signal: 10,
                    value: 0x7f0a,
                    thread: Some(9),
                    silent: false,
                },
            ]
        );
    }
}
