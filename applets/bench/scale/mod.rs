//! What remote processes cost their home and their nodes, as their number grows.

mod cluster;

use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

use self::cluster::{Cluster, Sides};
use super::lab::Lab;
use super::report::{About, Figure, Placement, Ratio, Reach};
use super::stats::{Pairs, Spread};
use super::taking::lacks;
use crate::applets::common::announce;
use crate::sys::{limits, load};

const SIZES: [usize; 3] = [20, 200, 2000];
const QUICK_SIZES: [usize; 2] = [2, 4];
const PROCESSES_PER_NODE: usize = 65;
const MAX_NODES: usize = 32;
/// Upper bounds for one process, on both sides together.
const FDS_EACH: usize = 4;
const BYTES_EACH: u64 = 4 << 20;
/// Sleeping processes are checked at the lowest rate after this time.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const WATCH_TIME: Duration = Duration::from_secs(20);
const QUICK_TIME: Duration = Duration::from_millis(200);

/// One of the several lines of a benchmark.
fn line(about: About, suffix: &str, what: String, unit: &'static str, reach: Reach) -> About {
    let (name, what) = (&*format!("{}-{suffix}", about.name).leak(), &*what.leak());
    About {
        name,
        what,
        unit,
        reach,
        against: "",
    }
}

fn exact(about: About, value: f64) -> Figure {
    Figure::alone(about, Placement::Any, Spread::exact(value))
}

/// CPU milliseconds per operation, without the `idle` percentage. That matters because reading the
/// clocks of thousands of processes takes longer than the operations.
fn cost(
    cluster: &mut Cluster,
    rounds: usize,
    idle: Sides,
    operation: impl Fn(&mut Cluster) -> io::Result<()>,
) -> io::Result<Sides> {
    operation(cluster)?;
    let (begun, mut before) = (Instant::now(), cluster.cpu());
    (0..rounds).try_for_each(|_| operation(cluster))?;
    let ms_per_percent = begun.elapsed().as_secs_f64() * 10.0;
    before.home += idle.home * ms_per_percent;
    before.remote += idle.remote * ms_per_percent;
    Ok(cluster.cpu().per(before, rounds as f64))
}

/// CPU use in percent of one CPU.
fn watch(cluster: &Cluster, time: Duration) -> Sides {
    let (begun, before) = (Instant::now(), cluster.cpu());
    sleep(time);
    let elapsed = begun.elapsed();
    cluster.cpu().per(before, elapsed.as_secs_f64() * 10.0)
}

fn check_limits(processes: usize) -> io::Result<()> {
    let (fds, bytes) = (processes * FDS_EACH, processes as u64 * BYTES_EACH);
    if limits::own(limits::RLIMIT_NOFILE)?.1 < fds as u64 || load::available_memory()? < bytes {
        return Err(lacks(format!(
            "{processes} processes need {fds} open files (ulimit -Hn) and {} MiB; try --processes",
            bytes >> 20
        )));
    }
    Ok(())
}

/// Sleeping processes, as one job or as a job each.
pub fn sleepers(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let (default_sizes, settle_time, watch_time, rounds) = match lab.quick() {
        true => (&QUICK_SIZES[..], QUICK_TIME, QUICK_TIME, 2),
        false => (&SIZES[..], SETTLE_TIME, WATCH_TIME, 100),
    };
    let mut sizes = lab.processes.clone().unwrap_or(default_sizes.to_vec());
    sizes.sort_unstable();
    let most = sizes.last().copied().unwrap_or(1);
    check_limits(most)?;
    lab.place(Placement::Any)?;
    let nodes = MAX_NODES.min(1 + most.div_ceil(PROCESSES_PER_NODE));
    let launcher = (about.name == "scale-job").then_some("mosrun");
    let mut cluster = Cluster::start(lab, nodes, launcher.as_slice())?;
    let (empty, mut pids, mut first, mut figures) =
        (cluster.memory(), Vec::new(), None, Vec::new());
    for size in sizes {
        while pids.len() < size {
            announce(&format!(
                "{}: starting process {} of {size}",
                about.name,
                pids.len() + 1
            ));
            pids.push(cluster.spawn(2 + pids.len() % (nodes - 1), "read line")?);
        }
        announce(&format!("{}: measuring {size} processes", about.name));
        sleep(settle_time);
        let (cpu, memory) = (
            watch(&cluster, watch_time),
            cluster.memory().per(empty, size as f64),
        );
        // A quick run does not wait until the cluster is idle.
        let idle = if lab.quick() { Sides::ZERO } else { cpu };
        let trip = cost(&mut cluster, rounds, idle, |it| it.round_trip(pids[0]))?;
        let start = cost(&mut cluster, rounds, idle, |it| it.run("mosrun -2 true"))?;
        cluster.expect_remote(size)?;
        let (first_trip, first_start) = *first.get_or_insert((trip, start));
        let home: fn(Sides) -> f64 = |it| it.home;
        let sides = [("home", home), ("remote", |it| it.remote)];
        for (side, of) in sides {
            let line = |name, what, unit, limit| {
                let what = format!("{what} ({side}; {size} {} on {nodes} nodes)", about.what);
                line(
                    about,
                    &format!("{size}-{side}-{name}"),
                    what,
                    unit,
                    Reach::AtMost(limit),
                )
            };
            figures.push(exact(
                line("idle", "CPU use while all sleep", "%", 3.0),
                of(cpu),
            ));
            figures.push(exact(
                line("memory", "memory per process", "MiB", 2.0),
                of(memory),
            ));
            for (name, what, now, first) in [
                (
                    "migrate",
                    "CPU time to migrate home and back",
                    trip,
                    first_trip,
                ),
                ("start", "CPU time of a remote start", start, first_start),
            ] {
                let against = "the fewest processes";
                let (about, mut pairs) = (
                    About {
                        against,
                        ..line(name, what, "ms", 1.5)
                    },
                    Pairs::default(),
                );
                pairs.add(of(now), of(first));
                figures.extend(Figure::compared(about, Placement::Any, Ratio::Of, &pairs));
            }
        }
    }
    Ok(figures)
}

/// A C file that includes common headers.
fn source(functions: usize) -> String {
    let headers = ["stdio", "stdlib", "string", "math"].map(|it| format!("#include <{it}.h>\n"));
    let function = |n| {
        format!(
            "double f{n}(double *a, int n) {{ double s = 0; for (int i = 0; i < n; i++) \
             for (int j = 0; j < i; j++) s += sqrt(a[i] * {n} + a[j]); printf(\"%f\", s); return s; }}\n"
        )
    };
    headers
        .into_iter()
        .chain((0..functions).map(function))
        .collect()
}

/// The home node's share of remote work. These are the inputs of `mos simulate home`.
pub fn tasks(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    const TRIAL_FUNCTIONS: usize = 50;
    const BUSY: usize = 8;
    let (milliseconds, rounds, time) = match lab.quick() {
        true => (50.0, 1, QUICK_TIME),
        false => (1000.0, 8, WATCH_TIME / 4),
    };
    lab.place(Placement::Any)?;
    let file = lab.directory().join("scale/unit.c");
    let compile = |it: &mut Cluster| it.run("cc -O2 -c unit.c");

    let mut cluster = Cluster::start(lab, 2, &["mosrun", "-L"])?;
    cluster
        .run("command -v cc >/dev/null")
        .map_err(|_| lacks("needs cc".into()))?;
    std::fs::write(&file, source(TRIAL_FUNCTIONS))?;
    let functions = TRIAL_FUNCTIONS as f64 * milliseconds
        / cost(&mut cluster, 1, Sides::ZERO, compile)?.home.max(10.0);
    let idle = watch(&cluster, time);
    for _ in 0..BUSY {
        cluster.spawn(2, "while :; do :; done")?;
    }
    sleep(time / 2);
    let busy = watch(&cluster, time).per(idle, BUSY as f64);
    cluster.expect_remote(BUSY)?;
    drop(cluster);

    let mut cluster = Cluster::start(lab, 2, &["mosrun", "-L", "-2"])?;
    std::fs::write(&file, source(functions as usize))?;
    let minimal = cost(&mut cluster, 20 * rounds, Sides::ZERO, |it| {
        it.run("/bin/true")
    })?;
    let Sides { home, remote } = cost(&mut cluster, rounds, Sides::ZERO, compile)?;
    cluster.expect_remote(1)?;
    #[rustfmt::skip]
    let lines = [
        ("true", "for a remote /bin/true", "ms", Reach::Print, minimal.home),
        ("busy", "per second of a computing remote process", "ms", Reach::Print, busy.home.max(0.0) * 10.0),
        ("compile", "for a remote one-second compilation", "ms", Reach::Print, home),
        ("share", "relative to the remote CPU time of that compilation", "%", about.reach, 100.0 * home / remote),
    ];
    Ok(Vec::from(lines.map(|(name, what, unit, reach, value)| {
        exact(
            line(about, name, format!("{} {what}", about.what), unit, reach),
            value,
        )
    })))
}
