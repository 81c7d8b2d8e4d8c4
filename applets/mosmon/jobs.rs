//! `mosmon --jobs`: the live view of the user's jobs on this machine.

use std::io;
use std::time::{Duration, Instant};

use super::screen::{Input, Screen};
use super::view::Key;
use super::{EVERY, draw};
use crate::sys::terminal::printable;
use crate::wire::job_view::{self, HostView, JobView, ProcessView};
use crate::wire::units::{self, bytes, duration};

/// How long a single listing waits for the first figures.
const MEASURING_TIMEOUT: Duration = Duration::from_secs(60);
const NO_JOBS: &str =
    "No job of yours runs on this machine under --workers, --summary or --report.";

/// The jobs that the user may view, with their views.
fn fetch_all() -> Vec<(i32, io::Result<JobView>)> {
    use io::ErrorKind::{TimedOut, WouldBlock};
    let all = job_view::all_jobs().into_iter();
    let all = all.map(|pid| (pid, job_view::fetch(pid)));
    // Other errors mean that the job has just ended, or is another user's.
    let is_slow = |error: &io::Error| matches!(error.kind(), TimedOut | WouldBlock);
    Vec::from_iter(all.filter(|it| it.1.as_ref().err().is_none_or(is_slow)))
}

pub fn print_once() {
    let deadline = Instant::now() + MEASURING_TIMEOUT;
    let mut jobs = fetch_all();
    while jobs
        .iter()
        .flat_map(|it| &it.1)
        .any(|it| it.hosts.is_empty())
        && Instant::now() < deadline
    {
        std::thread::sleep(EVERY / 10);
        jobs = fetch_all();
    }
    println!("{}", lines(&jobs).join("\n"));
}

/// Returns the exit status.
pub fn watch() -> io::Result<i32> {
    let (mut screen, mut first) = (Screen::open()?, 0);
    loop {
        let ((columns, rows), lines) = (screen.size()?, lines(&fetch_all()));
        let page = rows.saturating_sub(1).max(1);
        first = usize::min(first, lines.len().saturating_sub(page));
        let keys = match lines.len() > page {
            true => "n, p: next, previous screen   q: quit",
            false => "q: quit",
        };
        screen.show(&draw::text(&lines[first..], keys, columns, rows), false)?;
        match screen.input(EVERY)? {
            Input::Key(Key::Char('q')) | Input::Interrupted => return Ok(0),
            Input::Ended(signal) => return Ok(128 + signal),
            Input::Key(Key::Char('n')) => first += page,
            Input::Key(Key::Char('p')) => first = first.saturating_sub(page),
            _ => {}
        }
    }
}

fn lines(jobs: &[(i32, io::Result<JobView>)]) -> Vec<String> {
    let describe = |(pid, view): &(_, io::Result<_>)| match view {
        Ok(view) => describe(view),
        Err(_) => vec![format!("Job {pid}: its mos-warden does not respond")],
    };
    let all = Vec::from_iter(jobs.iter().map(describe)).join(&String::new());
    match all.is_empty() {
        true => vec![NO_JOBS.to_owned()],
        false => Vec::from_iter(
            all.iter()
                .map(|it| printable(it).replace(['\n', '\t'], " ")),
        ),
    }
}

fn describe(job: &JobView) -> Vec<String> {
    let JobView {
        pid,
        command,
        available_cpus: cpus,
        ..
    } = job;
    let name = if job.name.is_empty() {
        command
    } else {
        &job.name
    };
    let title = format!("Job {pid} ({name}): {}", duration(job.elapsed_seconds));
    if job.hosts.is_empty() {
        return vec![title + ", measuring"];
    }
    let busy: f64 = job.hosts.iter().map(|it| it.busy_cpus).sum();
    let rate = job.tasks_per_second;
    let tasks = units::tasks(job.tasks, job.total_tasks)
        .map(|it| format!(", {it} tasks finished, {rate:.1}/s"));
    let left = (job.seconds_left).map(|it| format!(", about {} left", units::estimate(it)));
    let title = format!(
        "{title}, {busy:.1} of {cpus} CPUs busy{}{}",
        tasks.unwrap_or_default(),
        left.unwrap_or_default()
    );
    let host_titles = [
        "HOST",
        "CPUS",
        "WORKERS",
        "WAIT HOME",
        "MEMORY",
        "SENDS",
        "RECEIVES",
    ];
    let process_titles = ["PID", "COMMAND", "HOST", "CPU", "SURVIVES", "WHY"];
    let mut lines = vec![title, String::new()];
    lines.extend(table(host_titles, job.hosts.iter().map(host_row)));
    lines.push(String::new());
    lines.extend(table(process_titles, job.processes.iter().map(process_row)));
    lines.extend((job.omitted > 0).then(|| format!("and {} more processes", job.omitted)));
    lines
}

fn host_row(host: &HostView) -> [String; 7] {
    [
        host.name.clone() + if host.home { " (home)" } else { "" },
        format!("{:.1}", host.busy_cpus),
        format!("{:.0}", host.workers),
        format!("{:.1}", host.waiting_for_home),
        bytes(host.memory_bytes as f64),
        bytes(host.sent) + "/s",
        bytes(host.received) + "/s",
    ]
}

fn process_row(process: &ProcessView) -> [String; 6] {
    let survives = process.survives.map(|it| if it { "yes" } else { "no" });
    [
        process.pid.to_string(),
        process.command.clone(),
        process.host.clone(),
        format!("{:.0}%", 100.0 * process.cpu),
        survives.unwrap_or("at home").to_owned(),
        process.why.clone(),
    ]
}

fn table<const N: usize>(
    titles: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows = Vec::from_iter([titles.map(String::from)].into_iter().chain(rows));
    let width = |column: usize| rows.iter().map(|it| it[column].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|it| width(it).unwrap_or(0).min(256));
    let line = |row: &[String; N]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(text, width)| format!("{text:width$}  "));
        String::from_iter(cells).trim_end().to_owned()
    };
    Vec::from_iter(rows.iter().map(line))
}
