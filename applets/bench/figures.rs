//! What is measured, and how.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::sys::procfs;
use crate::sys::tracked::CpuClock;
use crate::wire::channel::{ANSWER_LEN, REQUEST_LEN};

use super::batch;
use super::checkpoints;
use super::cputime;
use super::criu;
use super::crowd;
use super::family;
use super::jobs;
use super::lab::{Lab, Worker, progress, warm};
use super::makespan;
use super::messages;
use super::pauses;
use super::queued;
use super::report::{About, Figure, Placement, Ratio, Reach};
use super::scale;
use super::scratch;
use super::stats::{Pairs, Spread};
use super::taking::{copy, memory_to_move, one, placed, timed};

/// Takes the measurement; gives a line for each placement.
type Measure = fn(&mut Lab, About) -> io::Result<Vec<Figure>>;

const fn about(
    name: &'static str,
    what: &'static str,
    against: &'static str,
    unit: &'static str,
    reach: Reach,
) -> About {
    About {
        name,
        what,
        against,
        unit,
        reach,
    }
}

/// Moves as they were before processes ran on meanwhile.
const STOPPED: &str = "stop and copy";
const NATIVE: &str = "native";
const BOTH: &str = "native on both CPUs";
const TCP: &str = "plain TCP";
use Reach::{AtLeast, AtMost, Print};

/// All figures, in the order in which they are taken.
#[rustfmt::skip]
pub const FIGURES: &[(About, Measure)] = &[
    (about("getppid", "getppid under mosrun, at home", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("read", "4 KiB read under mosrun, at home", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("write", "4 KiB write under mosrun, at home", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("open", "open and close under mosrun, at home", NATIVE, "ns", Print), at_home),
    (about("clock", "clock() under mosrun, at home", NATIVE, "ns", AtMost(2.0)), cputime::at_home),
    (about("getrusage", "getrusage under mosrun, at home", NATIVE, "ns", Print), cputime::at_home),
    (about("away-clock", "clock() in a remote process", "", "us", AtMost(5.0)), cputime::away),
    (about("away-getrusage", "getrusage in a remote process", "", "us", AtMost(5.0)), cputime::away),
    (about("paced", "4 programs on two nodes calling clock() every 20 us", "no clock() calls", "ms", AtMost(1.1)), cputime::paced),
    (about("away-getppid", "getppid in a remote process", TCP, "us", AtMost(1.6)), away_call),
    (about("away-read", "64 KiB reads in a remote process", TCP, "MB/s", AtLeast(0.5)), away_stream),
    (about("away-write", "64 KiB writes in a remote process", TCP, "MB/s", AtLeast(0.5)), away_stream),
    (about("messages", "64-byte mailbox round trip between two nodes", TCP, "us", AtMost(1.5)), messages::measure),
    (about("messages-stream", "64 KiB mailbox messages between two nodes", TCP, "MB/s", AtLeast(0.8)), messages::measure),
    (about("shortcut", "64-byte socket round trip, directly between two nodes", TCP, "us", Print), messages::measure),
    (about("shortcut-stream", "64 KiB socket writes, directly between two nodes", TCP, "MB/s", Print), messages::measure),
    (about("homeward", "64-byte socket round trip through the home node", TCP, "us", Print), messages::measure),
    (about("homeward-stream", "64 KiB socket writes through the home node", TCP, "MB/s", Print), messages::measure),
    (about("scratch", "64 KiB write and read of a private file in a remote process", NATIVE, "us", AtMost(1.1)), scratch::measure),
    (about("migrate", "migration of 1 GiB of random data", TCP, "MB/s", AtLeast(0.77)), migrate),
    (about("return", "migration of 1 GiB back home", TCP, "MB/s", Print), migrate),
    (about("link", "migration of 256 MiB over a 1 Gbit/s link", TCP, "MB/s", AtLeast(0.95)), pauses::link),
    (about("freeze", "longest migration pause, 1 GiB process dirtying 100 MB/s", STOPPED, "ms", AtMost(0.02)), pauses::freeze),
    (about("freeze-1g", "longest migration pause, 1 GiB process dirtying 100 MB/s", "64 MiB", "ms", AtMost(2.0)), pauses::freeze_by_size),
    (about("freeze-8g", "longest migration pause, 8 GiB process dirtying 100 MB/s", "64 MiB", "ms", AtMost(2.0)), pauses::freeze_by_size),
    (about("freeze-criu", "longest migration pause, 1 GiB process dirtying 100 MB/s", "CRIU", "ms", AtMost(0.05)), criu::measure),
    (about("storm", "migration time, 1 GiB process dirtying 2 GB/s", "", "ms", Print), pauses::storm),
    (about("return-bytes", "bytes sent home after dirtying 1 % of 1 GiB", "the outbound migration", "MB", AtMost(0.05)), pauses::return_bytes),
    (about("checkpoint", "checkpoint of 1 GiB of random data, synced to disk", "a plain file", "MB/s", AtLeast(0.7)), checkpoints::speed),
    (about("checkpoint-pause", "longest checkpoint pause, 1 GiB process dirtying 100 MB/s", "", "ms", AtMost(20.0)), checkpoints::pause),
    (about("checkpoint-criu", "longest checkpoint pause, 1 GiB process dirtying 100 MB/s", "CRIU's dump", "ms", AtMost(0.05)), criu::measure),
    (about("checkpoint-again", "size of a second checkpoint after dirtying 1 % of 1 GiB", "the first", "MB", AtMost(0.05)), checkpoints::again),
    (about("restart", "restart of a 1 GiB process, until it responds", "reading the file", "ms", AtMost(1.2)), checkpoints::restart),
    (about("threads", "getppid rate of 8 threads in a remote process", "1 thread", "k/s", AtLeast(1.5)), pauses::threads),
    (about("small", "migration of a small process (dash)", "", "ms", Print), small),
    (about("small-return", "migration of a small process (dash) back home", "", "ms", Print), small),
    (about("away-fork", "fork in a remote shell", "a shell at home", "ms", AtMost(3.0)), family::measure),
    (about("away-true", "/bin/true in a remote shell", "a shell at home", "ms", AtMost(3.0)), family::measure),
    (about("away-configure", "./configure of a small package in a remote shell", "a shell at home", "ms", AtMost(2.0)), jobs::option),
    (about("away-libraries", "blastp (many shared libraries) in a remote shell", "a shell at home", "ms", AtMost(1.3)), jobs::option),
    (about("start", "start of /bin/true under mosrun", NATIVE, "ms", AtMost(10.0)), start),
    (about("batch-start", "mosbatch true on another node", "Slurm's srun", "ms", AtMost(0.5)), batch::start),
    (about("batch-grep", "grep -r in /usr/include as a batch job", NATIVE, "ms", AtMost(1.1)), batch::grep),
    (about("batch-output", "1 GiB through a batch job's standard output", TCP, "MB/s", AtLeast(0.7)), batch::output),
    (about("makespan", "24 programs started on one of 4 nodes of different speeds", "manual placement", "s", AtMost(1.25)), makespan::measure),
    (about("jobs-long", "0.3 s commands with xargs -P4, on two single-CPU nodes", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-short", "50 ms commands with xargs -P4", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-parallel", "50 ms commands with GNU parallel", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-scripts", "0.1 s commands in 8 scripts", BOTH, "/s", AtLeast(0.85)), jobs::measure),
    (about("jobs-whole", "scripts of 25 commands (20 ms each) with xargs -P4", BOTH, "/s", Print), jobs::measure),
    (about("jobs-make", "C files (0.2 to 1 s each) with make -j4", BOTH, "/s", AtLeast(0.9)), jobs::measure),
    (about("jobs-distcc", "C files (0.2 to 1 s each) with distcc, without mos", BOTH, "/s", Print), jobs::measure),
    (about("jobs-ninja", "C files with ninja -j4", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-cargo", "crates with cargo build -j4", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-workflow", "workflow steps of 50 to 300 ms", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-r", "0.1 s tasks with R's mclapply", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-perl", "0.1 s tasks with Perl's Parallel::ForkManager", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-true", "time per /bin/true under mosrun -b (10,000 runs)", "mosrun without -b", "ms", AtMost(1.05)), jobs::option),
    (about("mospipe", "three-stage mospipe on three nodes", "a native pipeline", "MB/s", AtLeast(0.9)), jobs::pipeline),
    (about("pipeline", "three-stage shell pipeline on three nodes", "mospipe", "MB/s", AtLeast(1.0)), jobs::pipeline),
    (about("mpi-openmpi", "64-byte Open MPI round trip between two nodes", "native MPI over TCP", "us", AtMost(1.0)), jobs::mpi),
    (about("mpi-mpich", "64-byte MPICH round trip between two nodes", "native MPI over TCP", "us", AtMost(1.0)), jobs::mpi),
    (about("queue", "time per command with mosrun -S4 (2,000 runs of true)", "GNU parallel", "ms", AtMost(1.0)), jobs::queue),
    (about("memory", "resident memory of mosd", "", "MiB", AtMost(5.0)), memory),
    (about("idle", "CPU time per second of an idle mosd", "", "ms", AtMost(1.0)), idle),
    (about("crowd-memory", "resident memory of mosd with 10,000 nodes", "", "MiB", AtMost(32.0)), crowd::memory),
    (about("crowd", "CPU time per second of mosd with 10,000 nodes", "", "ms", AtMost(10.0)), crowd::time),
    (about("queued", "1,000 jobs of 100 ms under mosrun -q, on two single-CPU nodes", BOTH, "/s", AtLeast(0.9)), queued::utilisation),
    (about("queued-batch", "the same under mosbatch -q", BOTH, "/s", AtLeast(0.9)), queued::utilisation),
    (about("queued-slurm", "100 such jobs as a Slurm job array", BOTH, "/s", Reach::Print), queued::utilisation),
    (about("queued-lines", "a million lines waiting under mosrun -S1000 -q: CPU use of the manager", "", "%", AtMost(1.0)), queued::waiting),
    (about("queued-waiting", "10,000 waiting jobs: CPU use of the manager", "", "%", AtMost(1.0)), queued::waiting),
    (about("queued-history", "mosq history over 100,000 jobs", "", "s", AtMost(1.0)), queued::history),
    (about("scale-job", "processes of one job", "", "", Print), scale::sleepers),
    (about("scale-jobs", "separate jobs", "", "", Print), scale::sleepers),
    (about("scale-task", "home CPU time", "", "", AtMost(1.0)), scale::tasks),
    (about("binary", "size of the mos binary", "", "MiB", AtMost(12.0)), binary),
];

/// Across two CPUs a forwarded call is to be nearer to what TCP needs.
const AWAY_CALL_ACROSS: Reach = AtMost(1.2);
const SMALL_IO: u64 = 4 << 10;
const LARGE_IO: u64 = 64 << 10;
/// How long an idle daemon is watched.
const IDLE: Duration = Duration::from_secs(5);
const QUICK_IDLE: Duration = Duration::from_millis(300);
const MEBI: f64 = (1 << 20) as f64;

fn at_home(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    lab.place(Placement::One)?;
    let order = |count: u64| match about.name {
        "read" | "write" => format!("cpu {} {SMALL_IO} {count}", about.name),
        name => format!("cpu {name} {count}"),
    };
    let (mut ours, mut theirs) = (lab.at_home()?, lab.native()?);
    let pairs = lab.in_turns(&mut |count| ours.ask(&order(count)), &mut |count| {
        theirs.ask(&order(count))
    })?;
    Ok(one(Figure::compared(
        about,
        Placement::One,
        Ratio::Of,
        &pairs,
    )))
}

fn away_call(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    placed(lab, |lab, placement| {
        let mut ours = lab.away()?;
        let [mut home, mut far] = lab.connected()?;
        let mut call = |count: u64| ours.ask(&format!("getppid {count}"));
        let mut ping = |count: u64| {
            home.tell(&format!("pong {REQUEST_LEN} {ANSWER_LEN} {count}"))?;
            let time = far.ask(&format!("ping {REQUEST_LEN} {ANSWER_LEN} {count}"))?;
            home.answer().map(|_| time)
        };
        let pairs = lab.in_turns(&mut call, &mut ping)?.scaled(1e-3);
        let reach = if placement == Placement::Two {
            AWAY_CALL_ACROSS
        } else {
            about.reach
        };
        Ok(one(Figure::compared(
            About { reach, ..about },
            placement,
            Ratio::Of,
            &pairs,
        )))
    })
}

/// Data flows from home when it is read, to home when it is written.
fn away_stream(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let verb = about.name.trim_start_matches("away-");
    placed(lab, |lab, placement| {
        let mut ours = lab.away()?;
        let [mut home, mut far] = lab.connected()?;
        let (source, sink) = if verb == "read" {
            (&mut home, &mut far)
        } else {
            (&mut far, &mut home)
        };
        let mut call = |count: u64| ours.ask(&format!("{verb} {LARGE_IO} {count}"));
        let mut stream = |count: u64| {
            sink.tell(&format!("receive {LARGE_IO} {count}"))?;
            let time = source.ask(&format!("send {LARGE_IO} {count}"))?;
            sink.answer().map(|_| time)
        };
        let pairs = lab
            .in_turns(&mut call, &mut stream)?
            .speeds(LARGE_IO as f64);
        Ok(one(Figure::compared(about, placement, Ratio::Of, &pairs)))
    })
}

fn migrate(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = memory_to_move(lab);
    placed(lab, |lab, placement| {
        let mut ours = lab.at_home()?;
        let sum = ours.ask(&format!("fill {bytes}"))?;
        let mut pairs = Pairs::default();
        for round in lab.long_rounds() {
            progress(round);
            warm(bytes as usize * 5 / 4);
            let out = timed(|| lab.send_out(ours.pid()).map(drop))?;
            let back = timed(|| lab.bring_home(ours.pid()).map(drop))?;
            if ours.ask("sum")? != sum {
                return Err(io::Error::other("memory checksum mismatch after migration"));
            }
            let time = if about.name == "return" { back } else { out };
            pairs.add(time, copy(lab, bytes)?);
        }
        let pairs = pairs.speeds(bytes as f64);
        Ok(one(Figure::compared(about, placement, Ratio::Of, &pairs)))
    })
}

fn small(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    placed(lab, |lab, placement| {
        let mut command = Command::new(lab.command("mosrun"));
        let shell = if std::path::Path::new("/bin/dash").exists() {
            "/bin/dash"
        } else {
            "/bin/sh"
        };
        command.args([shell, "-c", "echo 1; read line"]);
        let ours = Worker::other(command)?;
        let mut times = Vec::new();
        for round in lab.all_rounds() {
            progress(round);
            let out = timed(|| lab.send_out(ours.pid()).map(drop))?;
            let back = timed(|| lab.bring_home(ours.pid()).map(drop))?;
            times.push(if about.name == "small" { out } else { back } * 1e-6);
        }
        Ok(one(
            Spread::of(times).map(|time| Figure::alone(about, placement, time))
        ))
    })
}

fn start(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    const PROGRAM: &str = "/bin/true";
    let spawn = |mut command: Command| {
        let status = command.stdin(Stdio::null()).status()?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!("{PROGRAM}: {status}")))
        }
    };
    let times = |count: u64, each: &dyn Fn() -> io::Result<()>| {
        timed(|| (0..count).try_for_each(|_| each())).map(|time| time as u64)
    };
    placed(lab, |lab, placement| {
        let mosrun = lab.command("mosrun");
        let ours = || {
            let mut command = Command::new(&mosrun);
            command.arg(PROGRAM);
            spawn(command)
        };
        let theirs = || spawn(Command::new(PROGRAM));
        let pairs = lab.in_turns(&mut |count| times(count, &ours), &mut |count| {
            times(count, &theirs)
        })?;
        Ok(one(Figure::compared(
            about,
            placement,
            Ratio::Added,
            &pairs.scaled(1e-6),
        )))
    })
}

fn memory(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = procfs::status(lab.daemons[0])?.vm_rss_bytes as f64;
    Ok(vec![Figure::alone(
        about,
        Placement::Any,
        Spread::exact(bytes / MEBI),
    )])
}

fn idle(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    lab.place(Placement::Any)?;
    let clock = CpuClock::new(lab.daemons[0]);
    let before = clock.nanoseconds();
    let watched = if lab.quick() { QUICK_IDLE } else { IDLE };
    std::thread::sleep(watched);
    let used = (clock.nanoseconds() - before) as f64 * 1e-6 / watched.as_secs_f64();
    Ok(vec![Figure::alone(
        about,
        Placement::Any,
        Spread::exact(used),
    )])
}

fn binary(_: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let bytes = std::fs::metadata("/proc/self/exe")?.len() as f64;
    Ok(vec![Figure::alone(
        about,
        Placement::Any,
        Spread::exact(bytes / MEBI),
    )])
}
