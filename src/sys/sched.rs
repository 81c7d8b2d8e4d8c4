//! Since when a thread has been waiting. The scheduler keeps when a thread was last taken off its CPU, on a clock of that CPU which is not told
//! to anybody; so another thread is run there, and the two are compared.

use std::io;
use std::time::{Duration, Instant};

use super::procfs::{bad, text};
use super::{affinity, process};

/// How a thread waits.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub since: Instant,
    /// How often it has begun to wait, this one included.
    pub count: u64,
}

/// The wait that thread `tid` of process `pid` is in. What its CPU did meanwhile for others (interrupts, and machines beside a virtual one) may
/// not count: then it began earlier. The calling thread runs on that CPU for a moment.
///
/// # Errors
///
/// Where the kernel does not tell, and when the caller may not run there.
pub fn wait_of(pid: i32, tid: i32) -> io::Result<Wait> {
    let (at, count) = state(pid, tid)?;
    let cpu = last_cpu(pid, tid)?;
    let (now, then) = now_on(cpu)?;
    Ok(Wait {
        since: then.checked_sub(idle_time(at, now)).unwrap_or(then),
        count,
    })
}

/// The scheduler clears `last_run` when it moves a thread that has just blocked to another CPU. The
/// time is then unknown, and must not be overestimated: a timeout would expire early.
fn idle_time(last_run: Duration, now: Duration) -> Duration {
    match last_run.is_zero() {
        true => Duration::ZERO,
        false => now.saturating_sub(last_run),
    }
}

/// How often a thread has begun to wait.
pub fn waits(pid: i32, tid: i32) -> io::Result<u64> {
    state(pid, tid).map(|(_, count)| count)
}

/// The present on a CPU's clock, and on ours.
fn now_on(cpu: usize) -> io::Result<(Duration, Instant)> {
    let before = affinity::allowed()?;
    affinity::pin(0, &[cpu])?;
    let now = present();
    affinity::pin(0, &before)?;
    now
}

/// The same for the CPU that this thread is bound to.
fn present() -> io::Result<(Duration, Instant)> {
    /// Between the two clocks others may have run.
    const CLOSE: Duration = Duration::from_micros(100);
    const TRIES: u32 = 20;
    let (pid, tid) = (std::process::id() as i32, process::gettid());
    let mut best: Option<(Duration, (Duration, Instant))> = None;
    for _ in 0..TRIES {
        let then = Instant::now();
        // What is read is when this thread was last accounted for: at this question.
        let _ = process::thread_ns();
        let (at, _) = state(pid, tid)?;
        let apart = then.elapsed();
        if best.is_none_or(|(least, _)| apart < least) {
            best = Some((apart, (at, then)));
        }
        if apart < CLOSE {
            break;
        }
    }
    best.map(|(_, now)| now).ok_or_else(|| bad("sched"))
}

/// When a thread ran last, on its CPU's clock, and how often it has begun to wait.
fn state(pid: i32, tid: i32) -> io::Result<(Duration, u64)> {
    parse(&text(pid, &format!("task/{tid}/sched"))?).ok_or_else(|| bad("sched"))
}

fn parse(text: &str) -> Option<(Duration, u64)> {
    let value = |key: &str| {
        let line = text.lines().find(|line| line.starts_with(key))?;
        Some(line.rsplit_once(':')?.1.trim())
    };
    // Milliseconds and six digits of a fraction.
    let (ms, fraction) = value("se.exec_start")?.split_once('.')?;
    let ms = Duration::from_millis(ms.parse().ok()?);
    let at = ms + Duration::from_nanos(fraction.parse().ok().filter(|_| fraction.len() == 6)?);
    Some((at, value("nr_voluntary_switches")?.parse().ok()?))
}

/// The CPU that a thread ran on last: field 39 of its `stat`.
fn last_cpu(pid: i32, tid: i32) -> io::Result<usize> {
    let line = text(pid, &format!("task/{tid}/stat"))?;
    let fields = line.rfind(')').map(|end| &line[end..]);
    let cpu = fields.and_then(|fields| fields.split_ascii_whitespace().nth(39 - 2));
    cpu.and_then(|cpu| cpu.parse().ok())
        .ok_or_else(|| bad("stat"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::procfs;
    use std::io::{Read, Write};

    #[test]
    fn when_a_thread_ran_last_is_read() {
        let text = "cat (7, #threads: 1)\n-----\nse.exec_start        :      59716760.448312\n\
                    nr_switches   :     9\nnr_voluntary_switches      :         5\n";
        let (at, count) = parse(text).unwrap();
        assert_eq!((at.as_nanos(), count), (59_716_760_448_312, 5));
        assert_eq!(parse("se.exec_start : 1.5\n"), None);
        assert_eq!(parse(""), None);
    }

    #[test]
    fn a_cleared_time_does_not_count_from_boot() {
        let idle = |last_run| idle_time(Duration::from_secs(last_run), Duration::from_secs(900));
        assert_eq!([idle(897).as_secs(), idle(0).as_secs()], [3, 0]);
    }

    const TICK: Duration = Duration::from_millis(10);

    /// What all CPUs have done for interrupts and for machines beside this one.
    fn for_others() -> Duration {
        let stat = std::fs::read_to_string("/proc/stat").unwrap();
        let of_cpu = |line: &str| line.starts_with("cpu") && !line.starts_with("cpu ");
        let counts = stat.lines().filter(|line| of_cpu(line)).flat_map(|line| {
            // irq, softirq, steal.
            let fields = line.split_ascii_whitespace().skip(6).take(3);
            fields.map(|count| count.parse::<u32>().unwrap())
        });
        TICK * counts.sum()
    }

    #[test]
    fn how_long_a_thread_has_been_waiting_is_known_from_outside() {
        const NAP: Duration = Duration::from_millis(200);
        let pid = std::process::id() as i32;
        let (mut ours, mut theirs) = std::os::unix::net::UnixStream::pair().unwrap();
        let (say, said) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            // The time is lost if the thread changes CPUs.
            affinity::pin(0, &affinity::allowed().unwrap()[..1]).unwrap();
            say.send((process::gettid(), Instant::now())).unwrap();
            theirs.read_exact(&mut [0]).unwrap();
        });
        let (tid, before) = said.recv().unwrap();
        while !matches!(procfs::waits_in(pid, tid), Ok(Some((0 | 45, _)))) {
            std::thread::yield_now();
        }
        let others = for_others();
        std::thread::sleep(NAP);
        let wait = wait_of(pid, tid).unwrap();
        let (waited, others) = (wait.since.elapsed(), for_others() - others);
        // The last ticks may not be counted yet.
        assert!(
            waited + others + 2 * TICK >= NAP,
            "{wait:?} {waited:?} {others:?}"
        );
        assert!(wait.since >= before - TICK, "{wait:?} {before:?}");
        assert_eq!(waits(pid, tid).unwrap(), wait.count);
        ours.write_all(&[0]).unwrap();
        thread.join().unwrap();
    }
}
