//! mosd's logger: timestamps, a rate limit for each kind of message, and rotation of `mosd.log`.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant, UNIX_EPOCH};

use log::{Level, Log, Metadata, Record};

const MAX_BYTES: u64 = 8 << 20;
const MAX_CHARS: usize = 1000;
/// Each logging statement may write this many lines per [`WINDOW`], so that a frequent message
/// does not displace the rare ones.
const MAX_LINES: u64 = 1000;
const WINDOW: Duration = Duration::from_secs(600);

/// The recent messages of one logging statement.
struct Window {
    start: Instant,
    count: u64,
    last_omitted: String,
}

/// A source file and a line.
type Site = (Option<&'static str>, Option<u32>);

#[derive(Default)]
struct RateLimit(HashMap<Site, Window>);

impl RateLimit {
    /// The text to write, if any.
    fn admit(&mut self, site: Site, text: String, now: Instant) -> Option<String> {
        let new = Window {
            start: now,
            count: 0,
            last_omitted: String::new(),
        };
        let window = self.0.entry(site).or_insert(new);
        window.count += 1;
        match window.count {
            ..MAX_LINES => Some(text),
            MAX_LINES => Some(text + " (omitting similar messages for up to 10 minutes)"),
            _ => {
                window.last_omitted = text;
                None
            }
        }
    }

    /// Closes old windows, and describes what they have omitted.
    fn expire(&mut self, now: Instant) -> Vec<String> {
        let closed = self.0.extract_if(|_, it| now >= it.start + WINDOW);
        closed
            .filter(|(_, it)| it.count > MAX_LINES)
            .map(|(_, it)| {
                format!(
                    "omitted {} messages such as: {}",
                    it.count - MAX_LINES,
                    it.last_omitted
                )
            })
            .collect()
    }
}

struct Logger {
    filter: env_logger::Logger,
    path: PathBuf,
    limit: Mutex<RateLimit>,
}

/// Logs to standard error, which is rotated if it is the file at `path`. The environment variable
/// `variable` holds the filter.
pub fn start_logging(variable: &str, path: PathBuf) {
    let filter = env_logger::Logger::from_env(env_logger::Env::new().filter_or(variable, "info"));
    let (level, limit) = (filter.filter(), Mutex::default());
    // The process may already have a logger, as in tests.
    if log::set_boxed_logger(Box::new(Logger {
        filter,
        path,
        limit,
    }))
    .is_ok()
    {
        log::set_max_level(level);
    }
}

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata) -> bool {
        self.filter.enabled(metadata)
    }

    fn log(&self, record: &Record) {
        if !self.filter.matches(record) {
            return;
        }
        let text: String = record.args().to_string().chars().take(MAX_CHARS).collect();
        let site = (record.file_static(), record.line());
        if self.filter.filter() > Level::Info {
            write_line(record.level(), &text);
        } else if let Ok(mut limit) = self.limit.lock()
            && let Some(text) = limit.admit(site, text, Instant::now())
        {
            write_line(record.level(), &text);
        }
    }

    /// Must be called periodically.
    fn flush(&self) {
        if let Ok(mut limit) = self.limit.lock() {
            for text in limit.expire(Instant::now()) {
                write_line(Level::Warn, &text);
            }
        }
        if let Err(error) = rotate(&self.path) {
            log::warn!("cannot rotate {}: {error}", self.path.display());
        }
    }
}

fn write_line(level: Level, text: &str) {
    let (time, pid) = (
        timestamp(UNIX_EPOCH.elapsed().unwrap_or_default()),
        std::process::id(),
    );
    let line = format!(
        "{time} mosd[{pid}]: {level}: {}\n",
        text.replace(char::is_control, "?")
    );
    // A full disk must not stop mosd.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Copies and truncates instead of renaming, because hosts and relays share the open file.
fn rotate(path: &Path) -> io::Result<()> {
    let Some(named) = fs::metadata(path).ok().filter(|it| it.len() >= MAX_BYTES) else {
        return Ok(());
    };
    let stderr = io::stderr().lock();
    let mut file = File::from(stderr.as_fd().try_clone_to_owned()?);
    let open = file.metadata()?;
    if (open.dev(), open.ino()) != (named.dev(), named.ino()) {
        return Ok(());
    }
    // The size limit applies even if there is no space for the copy.
    let copied = fs::copy(path, path.with_extension("log.1"));
    file.set_len(0)?;
    file.rewind()?;
    copied.map(drop)
}

/// RFC 3339 in UTC, so that the logs of several nodes can be merged with sort(1).
fn timestamp(since_epoch: Duration) -> String {
    let (mut day, second) = (
        since_epoch.as_secs() / 86_400,
        since_epoch.as_secs() % 86_400,
    );
    let (mut year, mut month) = (1970, 1);
    loop {
        let days = match month {
            2 => 28 + u64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < days {
            break;
        }
        (day, year, month) = (day - days, year + month / 12, month % 12 + 1);
    }
    let (day, milli) = (day + 1, since_epoch.subsec_millis());
    let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_calendar() {
        let at = |ms| timestamp(Duration::from_millis(ms));
        assert_eq!(at(951_868_799_007), "2000-02-29T23:59:59.007Z");
        assert_eq!(at(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
    }

    #[test]
    fn a_flood_is_counted_and_hides_no_other_message() {
        let (mut limit, now) = (RateLimit::default(), Instant::now());
        let (frequent, rare) = ((None, Some(1)), (None, Some(2)));
        let written = (1..=1500).filter_map(|n| limit.admit(frequent, n.to_string(), now));
        assert_eq!(written.count(), 1000);
        assert!(limit.admit(rare, "rare".into(), now).is_some());
        assert!(limit.expire(now).is_empty());
        assert_eq!(
            limit.expire(now + WINDOW),
            ["omitted 500 messages such as: 1500"]
        );
        assert!(
            limit
                .admit(frequent, "again".into(), now + WINDOW)
                .is_some()
        );
    }
}
