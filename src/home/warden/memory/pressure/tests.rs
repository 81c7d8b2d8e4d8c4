use super::*;

const LIMIT_MB: f64 = 600.0;

fn bytes(megabytes: f64) -> u64 {
    (megabytes * 1_048_576.0) as u64
}

fn room(used_mb: f64) -> Room {
    Room {
        limit: bytes(LIMIT_MB),
        free: bytes(LIMIT_MB - used_mb),
        swap: 0,
        is_dedicated: true,
    }
}

/// Runs two workers and their parent for two minutes. The functions give megabytes by the second.
/// Departures share the link, and free their memory half a second after the transfer. Returns how
/// many workers have left, or `None` if home has run out of memory.
fn run(mb_per_s: u16, worker: fn(f64) -> f64, parent: fn(f64) -> f64) -> Option<usize> {
    run_with_delay(0.5, mb_per_s, worker, parent)
}

/// The same, if the memory is free only `delay_s` after the transfer.
fn run_with_delay(
    delay_s: f64,
    mb_per_s: u16,
    worker: fn(f64) -> f64,
    parent: fn(f64) -> f64,
) -> Option<usize> {
    let (mut pressure, start) = (Pressure::default(), Instant::now());
    pressure.on_round(Some(mb_per_s), start);
    let (mut at_home, mut link_idle_s) = (vec![Pid(1), Pid(2)], 0.0_f64);
    let mut departure_ends = Vec::new();
    for step in 0..12_000 {
        let (now, second) = (
            start + step * Duration::from_millis(10),
            f64::from(step) / 100.0,
        );
        departure_ends.retain(|end| second < *end);
        let size = worker(second);
        let used = parent(second) + size * (at_home.len() + departure_ends.len()) as f64;
        if used > LIMIT_MB {
            return None;
        }
        let usage = Usage {
            workers: Vec::from_iter(at_home.iter().map(|pid| (*pid, bytes(size)))),
            leaving: bytes(size) * departure_ends.len() as u64,
            ..Usage::default()
        };
        if pressure.deadline() <= Some(now)
            && let Some(excess) = pressure.review(room(used), &usage, now)
            && let Some(at) = excess.choose(&usage.workers)
        {
            at_home.remove(at);
            link_idle_s = link_idle_s.max(second) + size / f64::from(mb_per_s);
            departure_ends.push(link_idle_s + delay_s);
        }
    }
    Some(2 - at_home.len())
}

/// From 40 MB to `end`, beginning after ten seconds.
fn ramp(second: f64, mb_per_s: f64, end: f64) -> f64 {
    (40.0 + (second - 10.0).max(0.0) * mb_per_s).min(end)
}

#[test]
fn workers_leave_before_their_parent_fills_home() {
    assert_eq!(run(100, |_| 130.0, |at| ramp(at, 35.0, 550.0)), Some(2));
    assert_eq!(run(1000, |_| 130.0, |at| ramp(at, 200.0, 550.0)), Some(2));
    assert_eq!(run(6, |_| 130.0, |at| ramp(at, 5.0, 500.0)), Some(2));
    assert_eq!(
        run(
            100,
            |_| 130.0,
            |at| ramp((at / 8.0).floor() * 8.0, 10.0, 550.0)
        ),
        Some(2)
    );
}

#[test]
fn workers_leave_in_time_for_a_busy_home_to_save_their_copies() {
    let parent = |at| ramp(at, 20.0, 550.0);
    assert_eq!(run_with_delay(9.0, 100, |_| 130.0, parent), Some(2));
}

#[test]
fn workers_that_keep_growing_leave() {
    assert_eq!(run(100, |at| ramp(at, 15.0, 400.0), |_| 40.0), Some(1));
}

#[test]
fn no_more_workers_leave_than_must() {
    assert_eq!(run(100, |_| 130.0, |at| ramp(at, 4.0, 400.0)), Some(1));
    assert_eq!(run(100, |_| 130.0, |at| ramp(at, 35.0, 120.0)), Some(0));
}

#[test]
fn the_allocations_of_tasks_that_fit_cause_no_departure() {
    let task = |second: f64| if second % 5.0 < 1.0 { 10.0 } else { 250.0 };
    assert_eq!(run(100, task, |_| 40.0), Some(0));
}

#[test]
fn one_allocation_starts_no_transfer_that_would_end_too_late() {
    assert_eq!(run(6, |_| 130.0, |at| ramp(at, 1000.0, 250.0)), Some(0));
}

#[test]
fn a_return_is_no_reason_for_a_departure() {
    let (mut pressure, now) = (Pressure::default(), Instant::now());
    pressure.on_round(Some(100), now);
    let mut is_short = |used, has_returned| {
        pressure.suspend();
        if has_returned {
            pressure.on_returned();
        }
        pressure
            .review(room(used), &Usage::default(), now)
            .is_some()
    };
    assert!(is_short(580.0, false));
    assert!(!is_short(580.0, true));
    assert!(is_short(595.0, false));
}

#[test]
fn a_worker_that_has_had_to_leave_returns_only_to_a_roomy_home() {
    let (mut pressure, start) = (Pressure::default(), Instant::now());
    pressure.on_round(Some(100), start);
    assert!(!pressure.refuses(bytes(130.0), || room(400.0), start));
    assert!(
        pressure
            .review(room(590.0), &Usage::default(), start)
            .is_some()
    );
    pressure.on_displaced();
    let refuses = |used, at| pressure.refuses(bytes(130.0), || room(used), at);
    assert!(refuses(40.0, start) && refuses(400.0, start + HOLD));
    assert!(!refuses(40.0, start + HOLD));
}
