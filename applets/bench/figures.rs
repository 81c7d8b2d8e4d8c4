//! What is measured, and how.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use mos::sys::procfs;
use mos::sys::tracked::CpuClock;
use mos::wire::channel::{ANSWER_LEN, REQUEST_LEN};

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
use super::report::{About, Figure, Placement, Ratio, Reach};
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
const BOTH: &str = "both CPUs natively";
const TCP: &str = "TCP alone";
use Reach::{AtLeast, AtMost, Print};

/// All figures, in the order in which they are taken.
#[rustfmt::skip]
pub const FIGURES: &[(About, Measure)] = &[
    (about("getppid", "getppid under mosrun, at home", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("read", "read of 4 KiB, likewise", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("write", "write of 4 KiB, likewise", NATIVE, "ns", AtMost(1.05)), at_home),
    (about("open", "open and close, likewise", NATIVE, "ns", Print), at_home),
    (about("clock", "clock() under mosrun, at home", NATIVE, "ns", AtMost(2.0)), cputime::at_home),
    (about("getrusage", "getrusage, likewise", NATIVE, "ns", Print), cputime::at_home),
    (about("away-clock", "clock() of a process that is away", "", "us", AtMost(5.0)), cputime::away),
    (about("away-getrusage", "getrusage, likewise", "", "us", AtMost(5.0)), cputime::away),
    (about("paced", "4 programs on two nodes that look at clock() every 20 us", "if they do not", "ms", AtMost(1.1)), cputime::paced),
    (about("away-getppid", "getppid of a process that is away", TCP, "us", AtMost(1.6)), away_call),
    (about("away-read", "read by 64 KiB, likewise", TCP, "MB/s", AtLeast(0.5)), away_stream),
    (about("away-write", "write by 64 KiB, likewise", TCP, "MB/s", AtLeast(0.5)), away_stream),
    (about("messages", "64 bytes there and back between processes on two nodes", TCP, "us", AtMost(1.5)), messages::measure),
    (about("messages-stream", "messages of 64 KiB, likewise", TCP, "MB/s", AtLeast(0.8)), messages::measure),
    (about("shortcut", "64 bytes there and back by a connection between them", TCP, "us", Print), messages::measure),
    (about("shortcut-stream", "writes of 64 KiB, likewise", TCP, "MB/s", Print), messages::measure),
    (about("homeward", "64 bytes there and back by one that passes home", TCP, "us", Print), messages::measure),
    (about("homeward-stream", "writes of 64 KiB, likewise", TCP, "MB/s", Print), messages::measure),
    (about("scratch", "write and read of 64 KiB of a private file, likewise", NATIVE, "us", AtMost(1.1)), scratch::measure),
    (about("migrate", "move of 1 GiB of random data", TCP, "MB/s", AtLeast(0.77)), migrate),
    (about("return", "its way back home", TCP, "MB/s", Print), migrate),
    (about("link", "move of 256 MiB over a link held to 1 Gbit/s", TCP, "MB/s", AtLeast(0.95)), pauses::link),
    (about("freeze", "longest pause of 1 GiB that writes 100 MB/s and moves", STOPPED, "ms", AtMost(0.02)), pauses::freeze),
    (about("freeze-1g", "longest pause of 1 GiB, likewise", "64 MiB", "ms", AtMost(2.0)), pauses::freeze_by_size),
    (about("freeze-8g", "longest pause of 8 GiB, likewise", "64 MiB", "ms", AtMost(2.0)), pauses::freeze_by_size),
    (about("freeze-criu", "longest pause of 1 GiB, likewise", "CRIU", "ms", AtMost(0.05)), criu::measure),
    (about("storm", "move of 1 GiB of which 2 GB/s are written", "", "ms", Print), pauses::storm),
    (about("return-bytes", "bytes sent home after a write to 1 % of 1 GiB", "the way out", "MB", AtMost(0.05)), pauses::return_bytes),
    (about("checkpoint", "checkpoint of 1 GiB of random data, until it is on the disk", "a plain file", "MB/s", AtLeast(0.7)), checkpoints::speed),
    (about("checkpoint-pause", "longest pause of 1 GiB that writes 100 MB/s and is saved", "", "ms", AtMost(20.0)), checkpoints::pause),
    (about("checkpoint-criu", "the same pause", "CRIU's dump", "ms", AtMost(0.05)), criu::measure),
    (about("checkpoint-again", "bytes of a second checkpoint after a write to 1 % of 1 GiB", "the first", "MB", AtMost(0.05)), checkpoints::again),
    (about("restart", "restart of 1 GiB, until it answers", "its file read", "ms", AtMost(1.2)), checkpoints::restart),
    (about("threads", "getppid of 8 threads that are away, calls in a second", "1 thread", "k/s", AtLeast(1.5)), pauses::threads),
    (about("small", "move of a small process (dash)", "", "ms", Print), small),
    (about("small-return", "its way back home", "", "ms", Print), small),
    (about("away-fork", "a fork by a shell that is away", "at home", "ms", AtMost(3.0)), family::measure),
    (about("away-true", "/bin/true by a shell that is away", "at home", "ms", AtMost(3.0)), family::measure),
    (about("away-configure", "./configure of a small package, likewise", "at home", "ms", AtMost(2.0)), jobs::option),
    (about("away-libraries", "blastp, which has many libraries, likewise", "at home", "ms", AtMost(1.3)), jobs::option),
    (about("start", "start of /bin/true under mosrun", NATIVE, "ms", AtMost(10.0)), start),
    (about("makespan", "24 programs from one of 4 unlike nodes", "placed by hand", "s", AtMost(1.25)), makespan::measure),
    (about("jobs-long", "commands of 0.3 s by xargs -P4, on two nodes of one CPU", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-short", "commands of 50 ms, likewise", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-parallel", "the same by GNU parallel", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-scripts", "commands of 0.1 s by 8 scripts", BOTH, "/s", AtLeast(0.85)), jobs::measure),
    (about("jobs-whole", "scripts of 25 commands of 20 ms, by xargs -P4", BOTH, "/s", Print), jobs::measure),
    (about("jobs-make", "C files of 0.2 to 1 s by make -j4", BOTH, "/s", AtLeast(0.9)), jobs::measure),
    (about("jobs-distcc", "the same by distcc, without mos", BOTH, "/s", Print), jobs::measure),
    (about("jobs-ninja", "C files by ninja -j4", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-cargo", "crates by cargo build -j4", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-workflow", "steps of a workflow, of 50 to 300 ms", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-r", "tasks of 0.1 s by R's mclapply", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-perl", "tasks of 0.1 s by Perl's Parallel::ForkManager", BOTH, "/s", AtLeast(0.8)), jobs::measure),
    (about("jobs-true", "each of 10,000 times /bin/true below mosrun -b", "without -b", "ms", AtMost(1.05)), jobs::option),
    (about("mospipe", "three stages by mospipe on three nodes", "a shell's pipe", "MB/s", AtLeast(0.9)), jobs::pipeline),
    (about("pipeline", "the same by a shell's pipes", "mospipe", "MB/s", AtLeast(1.0)), jobs::pipeline),
    (about("mpi-openmpi", "64 bytes there and back by Open MPI between two nodes", "natively by TCP", "us", AtMost(1.0)), jobs::mpi),
    (about("mpi-mpich", "the same by MPICH", "natively by TCP", "us", AtMost(1.0)), jobs::mpi),
    (about("queue", "each of 2,000 times true by mosrun -S4", "GNU parallel", "ms", AtMost(1.0)), jobs::queue),
    (about("memory", "resident memory of mosd", "", "MiB", AtMost(5.0)), memory),
    (about("idle", "CPU time of an idle mosd in a second", "", "ms", AtMost(1.0)), idle),
    (about("crowd-memory", "memory of a mosd that knows 10,000 nodes", "", "MiB", AtMost(32.0)), crowd::memory),
    (about("crowd", "its CPU time in a second", "", "ms", AtMost(10.0)), crowd::time),
    (about("binary", "size of the program", "", "MiB", AtMost(8.0)), binary),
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
                return Err(io::Error::other("what arrived is not what was sent"));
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
