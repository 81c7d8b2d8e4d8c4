//! Counters, clocks and lists for `epoll`, as the kernel tells of them (`/proc/PID/fdinfo`).

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use super::{Watched, What};
use crate::sys::anonymous;
use crate::sys::procfs::{self, Listed};

/// What a descriptor is that `/proc` calls `name`, and of which it tells `facts`; `None`: it cannot be kept.
pub fn parse(name: &str, facts: &str) -> Option<What> {
    let field = |key: &str| {
        let mut lines = facts.lines();
        lines.find_map(|line| line.strip_prefix(key)).map(str::trim)
    };
    let hex = |key: &str| u64::from_str_radix(field(key)?, 16).ok();
    Some(
        match name.strip_prefix("anon_inode:")?.trim_matches(['[', ']']) {
            "eventfd" => What::Counter {
                count: hex("eventfd-count:")?,
                semaphore: field("eventfd-semaphore:") == Some("1"),
            },
            "timerfd" => What::Clock {
                clock: field("clockid:")?.parse().ok()?,
                // It has been due, and nobody has read that.
                left: match field("ticks:")? {
                    "0" => time(field("it_value:")?)?,
                    _ => Duration::from_nanos(1),
                },
                interval: time(field("it_interval:")?)?,
            },
            "signalfd" => What::Signals(hex("sigmask:")?),
            "eventpoll" => {
                let watched = |Listed {
                                   fd, events, data, ..
                               }| Watched { fd, events, data };
                What::List(procfs::listed(facts)?.into_iter().map(watched).collect())
            }
            "pidfd" => What::Process(field("Pid:")?.parse().ok().filter(|pid| *pid != 0)?),
            _ => return None,
        },
    )
}

/// `(seconds, nanoseconds)`.
fn time(text: &str) -> Option<Duration> {
    let (seconds, rest) = text.trim_matches(['(', ')']).split_once(',')?;
    Some(Duration::new(
        seconds.parse().ok()?,
        rest.trim().parse().ok()?,
    ))
}

/// Makes one anew; `None`: it is made otherwise.
pub fn make(what: &What) -> io::Result<Option<OwnedFd>> {
    Ok(Some(match what {
        What::Counter { count, semaphore } => anonymous::counter(*count, *semaphore)?,
        What::Clock {
            clock,
            left,
            interval,
        } => anonymous::clock(*clock, *left, *interval)?,
        What::Signals(mask) => anonymous::signals(*mask)?,
        What::List(_) => anonymous::list()?,
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    /// As this machine's kernel tells it.
    #[test]
    fn what_is_made_is_told_the_same() {
        let list = What::List(vec![Watched {
            fd: 0,
            // The kernel always tells of errors and ends.
            events: 0x19,
            data: 0xffff_ffff_0000_0007,
        }]);
        for (name, what) in [
            (
                "eventfd",
                What::Counter {
                    count: 30,
                    semaphore: true,
                },
            ),
            ("signalfd", What::Signals(0x8_0201)),
            (
                "timerfd",
                What::Clock {
                    clock: 1,
                    left: Duration::ZERO,
                    interval: Duration::ZERO,
                },
            ),
            ("eventpoll", list),
        ] {
            let made = make(&what).unwrap().unwrap();
            let (read, _write) = io::pipe().unwrap();
            let mut wanted = what.clone();
            if let What::List(all) = &mut wanted {
                all[0].fd = read.as_raw_fd();
                anonymous::list_add(made.as_raw_fd(), all[0].fd, all[0].events, all[0].data)
                    .unwrap();
            }
            let facts = procfs::facts(std::process::id() as i32, made.as_raw_fd()).unwrap();
            let told = parse(&format!("anon_inode:[{name}]"), &facts);
            assert_eq!(told, Some(wanted), "{facts}");
        }
        assert_eq!(parse("anon_inode:[io_uring]", ""), None);
    }
}
