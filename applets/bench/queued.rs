//! The cluster-wide queue: how busy it keeps two nodes, and what waiting jobs cost.

use std::fs;
use std::io::{self, BufRead};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::config::Paths;
use crate::sys::procfs;
use crate::sys::tracked::CpuClock;
use crate::wire::queue::history::{End, Finished, History, Line, Usage};
use crate::wire::queue::{Ticket, client};

use super::jobs::{natively, playground, two_cpus};
use super::lab::{Lab, progress};
use super::report::{About, Figure, Placement, Reach};
use super::stats::{Pairs, Spread};
use super::taking::{anywhere, lacks};
use super::works::Work;

const MEBI: f64 = (1 << 20) as f64;
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(300);
const SLURM_NEEDS: &str =
    "slurmctld -V && slurmd -V && munged -V && ip -V && unshare --net --pid --fork true";

/// Jobs per second, against the same CPUs kept busy by xargs.
pub fn utilisation(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let [one, other] = two_cpus(lab)?;
    let both = format!("{one},{other}");
    let (side, count, needs, runner) = if about.name == "queued-slurm" {
        // The namespaces keep Slurm's daemons off the network, and end them.
        let mut isolated = natively(&both);
        isolated.args("unshare --net --pid --fork --kill-child --mount-proc".split(' '));
        ("slurm", 100, SLURM_NEEDS, isolated)
    } else {
        (
            if about.name == "queued-batch" {
                "batch"
            } else {
                "queued"
            },
            1000,
            "",
            playground(&format!("{one}/{other}"), &[]),
        )
    };
    let count = if lab.quick() { 4 } else { count };
    let work = Work::prepare("nothing", count, needs)?;
    fs::write(work.dir().join("queued.sh"), include_str!("queued.sh"))?;
    let rate = |runner, side| {
        let seconds = work.told(runner, &format!("sh queued.sh {side} {count}"));
        seconds.map(|seconds| f64::from(count) / seconds)
    };
    progress(1);
    let ours = rate(runner, side)?;
    progress(2);
    let mut pairs = Pairs::default();
    pairs.add(ours, rate(natively(&both), "native")?);
    Ok(anywhere(about, &pairs))
}

/// Processes whose jobs wait because the queue is held. Dropping it ends them and releases the queue.
struct HeldQueue {
    paths: Paths,
    children: Vec<Child>,
}

impl HeldQueue {
    fn new() -> io::Result<HeldQueue> {
        let paths = Paths::from_env();
        fs::write(paths.queue(), "max-running 0\n")?;
        Ok(HeldQueue {
            paths,
            children: Vec::new(),
        })
    }

    /// Waits until the manager lists `count` jobs, and returns the pid of one.
    fn await_jobs(&mut self, count: usize) -> io::Result<i32> {
        let deadline = Instant::now() + SUBMISSION_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(entry) = client::listing(&self.paths)?.jobs.get(count - 1) {
                return Ok(entry.job.pid);
            }
            for child in &mut self.children {
                if child.try_wait()?.is_some() {
                    return Err(lacks(format!(
                        "mosd does not take {count} jobs; check ulimit -Hn"
                    )));
                }
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Err(io::Error::other("the jobs did not reach the queue"))
    }
}

impl Drop for HeldQueue {
    fn drop(&mut self) {
        // The playground ends whatever is left after an error here.
        for child in &mut self.children {
            let _ = crate::sys::unix::kill(child.id() as i32, crate::sys::unix::SIGTERM);
        }
        self.children
            .iter_mut()
            .for_each(|child| drop(child.wait()));
        let _ = fs::remove_file(self.paths.queue());
    }
}

/// The manager's CPU time and memory, and the memory of one job, while many jobs wait.
pub fn waiting(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    lab.place(Placement::Any)?;
    let mut queue = HeldQueue::new()?;
    let mut mosrun = Command::new(lab.command("mosrun"));
    mosrun.arg("-q").stdin(Stdio::null()).stderr(Stdio::null());
    let scale = if lab.quick() { 1 } else { 100 };
    let (processes, jobs) = if about.name == "queued-lines" {
        let file = lab.directory().join("queued-lines");
        fs::write(&file, "true\n".repeat(10_000 * scale))?;
        mosrun.arg(format!("-S{}", 10 * scale)).arg(file);
        (1, 10 * scale)
    } else {
        mosrun.arg("true");
        (100 * scale, 100 * scale)
    };
    for _ in 0..processes {
        queue.children.push(mosrun.spawn()?);
    }
    let job = queue.await_jobs(jobs)?;
    let (manager, period) = (lab.daemons[0], Duration::from_millis(100 * scale as u64));
    let clock = CpuClock::new(manager);
    let before = clock.nanoseconds();
    std::thread::sleep(period);
    let percent = (clock.nanoseconds() - before) as f64 * 100.0 / period.as_nanos() as f64;
    let figure = |about, value| Figure::alone(about, Placement::Any, Spread::exact(value));
    let memory = |what, limit, bytes: u64| {
        figure(
            About {
                what,
                unit: "MiB",
                reach: Reach::AtMost(limit),
                ..about
            },
            bytes as f64 / MEBI,
        )
    };
    Ok(vec![
        figure(about, percent),
        memory(
            "the same: resident memory of the manager",
            32.0,
            procfs::status(manager)?.vm_rss_bytes,
        ),
        memory(
            "the same: private memory of a waiting job",
            1.0,
            procfs::own_bytes(job)?,
        ),
    ])
}

/// The time and memory that `mosq history` takes to list many jobs.
pub fn history(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    lab.place(Placement::Any)?;
    let root = lab.directory().join("queued-history");
    let (paths, count) = (
        Paths::under(&root),
        if lab.quick() { 5000 } else { 100_000 },
    );
    fs::create_dir_all(paths.var())?;
    for number in 0..count {
        let time = 1_800_000_000_000 + number * 1000;
        History::of(&paths).append(&Line::Job(Finished {
            ticket: Ticket(!number),
            pid: number as i32,
            uid: 0,
            id: None,
            enclosing: Vec::new(),
            node: Some([10, 0, 0, number as u8].into()),
            submitted: time,
            started: Some(time + 5000),
            ended: time + 65_000,
            end: End::Exited(0),
            usage: Usage {
                cpu_ms: Some(59_000),
                peak_bytes: Some(1 << 30),
            },
            command: format!("./simulate --input data/{number}.in --output results/{number}.out"),
        }))?;
    }
    let (begin, mut lines, mut peak) = (Instant::now(), 0, 0);
    let mut mosq = Command::new(lab.command("mosq"))
        .arg("history")
        .env("MOSIX_ROOT", &root)
        .stdout(Stdio::piped())
        .spawn()?;
    for line in mosq
        .stdout
        .take()
        .into_iter()
        .flat_map(|it| io::BufReader::new(it).lines())
    {
        if lines % 1000 == 0 {
            peak = peak.max(procfs::status(mosq.id() as i32).map_or(0, |it| it.vm_rss_bytes));
        }
        lines += u64::from(line.is_ok());
    }
    let (status, seconds) = (mosq.wait()?, begin.elapsed().as_secs_f64());
    fs::remove_dir_all(root)?;
    if !status.success() || lines != count {
        return Err(io::Error::other("mosq did not list every job"));
    }
    let memory = About {
        what: "the same: resident memory",
        unit: "MiB",
        reach: Reach::AtMost(32.0),
        ..about
    };
    let figure = |(about, value)| Figure::alone(about, Placement::Any, Spread::exact(value));
    Ok([(about, seconds), (memory, peak as f64 / MEBI)]
        .map(figure)
        .into())
}
