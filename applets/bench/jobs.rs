//! Many commands, four at a time, as `make` and `xargs` start them: on two nodes of one CPU each, against both CPUs natively.

use std::fs;
use std::io;
use std::process::Command;

use crate::sys::affinity;

use super::lab::{Lab, Worker, progress};
use super::link;
use super::report::{About, Figure, Placement, Ratio, Reach};
use super::stats::Pairs;
use super::taking::{anywhere, lacks, timed};
use super::works::Work;

/// The name of each in `works.sh`, its commands in one turn, and what it needs.
const WORKS: [(&str, u32, &str); 12] = [
    ("long", 60, ""),
    ("short", 400, ""),
    ("parallel", 400, "parallel --version"),
    ("scripts", 200, ""),
    ("whole", 32, ""),
    ("make", 60, "make -v && gcc -v"),
    ("distcc", 60, "make -v && gcc -v && distccd --version"),
    ("ninja", 40, "ninja --version && gcc -v"),
    ("cargo", 24, "cargo -V"),
    ("workflow", 120, "python3 -V && bash --version"),
    ("r", 160, "Rscript --version"),
    ("perl", 160, "perl -MParallel::ForkManager -e 1"),
];
/// Commands that do nothing.
const NOTHING: u32 = 2000;
const FEW: u32 = 4;
const TURNS: usize = 3;
/// A single node is to take 3 % longer than no mos at most.
const ALONE: Reach = Reach::AtLeast(0.97);

/// Commands before those that are timed, these, and turns.
fn extent(lab: &Lab, count: u32) -> (u32, u32, usize) {
    match lab.quick() {
        true => (0, 1, 1),
        false => (FEW, count, TURNS),
    }
}

pub fn two_cpus(lab: &mut Lab) -> io::Result<[usize; 2]> {
    lab.place(Placement::Any)?;
    let cpus = affinity::allowed()?.first_chunk().copied();
    cpus.ok_or_else(|| lacks("requires two CPUs".to_owned()))
}

/// Runs a command in a new playground whose nodes have these CPUs.
pub fn playground(cpus: &str, words: &[&str]) -> Command {
    let nodes = cpus.split('/').count().to_string();
    let mut command = Command::new("/proc/self/exe");
    command
        .args(["playground", "-n", &nodes, "--cpus", cpus, "--"])
        .args(words);
    command
}

pub fn natively(cpus: &str) -> Command {
    let mut command = Command::new("taskset");
    command.args(["-c", cpus]);
    command
}

pub fn measure(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let [one, other] = two_cpus(lab)?;
    let (apart, both) = (format!("{one}/{other}"), format!("{one},{other}"));
    let mut works = WORKS.into_iter();
    let work = works.find(|(name, ..)| about.name.strip_prefix("jobs-") == Some(name));
    let (name, count, needs) = work.ok_or(io::ErrorKind::NotFound)?;
    let (few, count, turns) = extent(lab, count);
    let work = Work::prepare(name, count, needs)?;
    let rate = |by| Ok::<_, io::Error>(f64::from(count) / work.seconds(by, few, count)?);
    let spread = || match name {
        "distcc" => {
            let mut client = natively(&one.to_string());
            client.env("SERVER_CPU", other.to_string());
            rate(client)
        }
        _ => rate(playground(&apart, &["mosrun", "-b"])),
    };
    let placements = [Placement::Two].iter().chain(&lab.besides);
    let placements = placements.filter(|at| name != "distcc" || **at != Placement::OneNode);
    let mut sides: Vec<_> = placements.map(|at| (*at, Pairs::default())).collect();
    for turn in 1..=turns {
        progress(turn);
        let theirs = rate(natively(&both))?;
        for (placement, pairs) in &mut sides {
            let ours = match placement {
                Placement::Link => link::behind(spread)?,
                Placement::OneNode => rate(playground(&both, &["mosrun", "-b"]))?,
                _ => spread()?,
            };
            pairs.add(ours, theirs);
        }
    }
    let figure = |(placement, pairs): (Placement, Pairs)| {
        let reach = match placement {
            Placement::Link => Reach::Print,
            Placement::OneNode => ALONE,
            _ => about.reach,
        };
        Figure::compared(About { reach, ..about }, placement, Ratio::Of, &pairs)
    };
    Ok(sides.into_iter().filter_map(figure).collect())
}

/// What one option of mosrun costs a command that runs alone, against mosrun without it. Turns are short, since a machine's speed may change from second to
/// second by more than what is measured.
pub fn option(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    const AWAY: &[&str] = &["mosrun", "-L", "-2"];
    let (name, (count, turns), needs, words) = match about.name {
        "away-configure" => ("configure", (1, 9), "autoconf -V && gcc -v", AWAY),
        "away-libraries" => ("libraries", (2, 100), "blastp -version", AWAY),
        _ => ("nothing", (100, 100), "", &["mosrun", "-b"][..]),
    };
    let [one, other] = two_cpus(lab)?;
    let (count, turns) = if lab.quick() { (1, 1) } else { (count, turns) };
    let work = Work::prepare(name, turns, needs)?;
    let shell = |words| work.shell(playground(&format!("{one}/{other}"), words));
    let (mut with, mut without) = (shell(words)?, shell(&["mosrun", "-L"])?);
    let time = |shell: &mut Worker, count: u32| timed(|| shell.ask(&count.to_string()).map(drop));
    if !lab.quick() {
        // The first start brings the program's files.
        time(&mut with, 1)?;
        time(&mut without, 1)?;
    }
    let mut pairs = Pairs::default();
    for turn in 1..=turns {
        // So many would not fit a line.
        if turns < 10 || turn % 10 == 0 {
            progress(turn as usize);
        }
        pairs.add(time(&mut with, count)?, time(&mut without, count)?);
    }
    for mut shell in [with, without] {
        shell.tell("end")?;
        shell.reap()?;
    }
    Ok(anywhere(about, &pairs.scaled(1e-6 / f64::from(count))))
}

/// What a queue of commands needs for each that does nothing.
pub fn queue(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let [one, other] = two_cpus(lab)?;
    let both = format!("{one},{other}");
    let (_, count, turns) = extent(lab, NOTHING);
    let work = Work::prepare("nothing", count, "parallel --version")?;
    fs::write(work.dir().join("commands"), "true\n".repeat(count as usize))?;
    let mut pairs = Pairs::default();
    for turn in 1..=turns {
        progress(turn);
        let ours = work.time(playground(&both, &[]), "", "mosrun -S4 commands")?;
        let theirs = work.time(natively(&both), "", "parallel --will-cite -j4 <commands")?;
        pairs.add(ours, theirs);
    }
    Ok(anywhere(about, &pairs.scaled(1e3 / f64::from(count))))
}

/// Text is unpacked, packed anew and summed up. The middle stage has a CPU of its own; so have the others, where there are three.
pub fn pipeline(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    const STAGES: [&str; 3] = ["gzip -dc text.gz", "gzip -3", "md5sum"];
    let [one, other] = two_cpus(lab)?;
    let third = affinity::allowed()?.get(2).copied().unwrap_or(one);
    // Four nodes that are new and share two CPUs need a tenth of a second to start the stages.
    let (megabytes, turns) = if lab.quick() { (1, 1) } else { (400, 7) };
    let work = Work::prepare("text", megabytes, "gzip -V")?;
    let [first, second, last] = STAGES;
    let spread = format!("mospipe -L -2 '{first}' -L -3 '{second}' -L -4 '{last}'");
    let piped = format!("mosrun -L -2 {first} | mosrun -L -3 {second} | mosrun -L -4 {last}");
    let nodes = || playground(&format!("{one}/{one}/{other}/{third}"), &[]);
    let mut pairs = Pairs::default();
    for turn in 1..=turns {
        progress(turn);
        let by_mospipe = work.time(nodes(), "", &spread)?;
        if about.name == "mospipe" {
            let all = natively(&format!("{one},{other},{third}"));
            pairs.add(
                1.0 / by_mospipe,
                1.0 / work.time(all, "", &STAGES.join(" | "))?,
            );
        } else {
            pairs.add(1.0 / work.time(nodes(), "", &piped)?, 1.0 / by_mospipe);
        }
    }
    Ok(anywhere(about, &pairs.scaled(f64::from(megabytes))))
}

/// Two processes of an MPI program talk, each with a CPU of its own: on two nodes, of which neither is their home, and natively.
pub fn mpi(lab: &mut Lab, about: About) -> io::Result<Vec<Figure>> {
    let [one, other] = two_cpus(lab)?;
    let library = about.name.trim_start_matches("mpi-");
    let (count, turns) = if lab.quick() { (1, 1) } else { (5000, 9) };
    let work = Work::prepare("mpi", count, &format!("mpicc.{library} -v"))?;
    fs::write(work.dir().join("mpi.c"), include_str!("mpi.c"))?;
    let line = |places: &str| format!("sh works.sh mpi {library} {count} {places}");
    let (both, mut pairs) = (format!("{one},{other}"), Pairs::default());
    for turn in 1..=turns {
        progress(turn);
        let theirs = work.told(natively(&both), &line(&format!("cpu {one} {other}")))?;
        let nodes = playground(&format!("{both}/{one}/{other}"), &["mosrun", "-L"]);
        pairs.add(work.told(nodes, &line("node 2 3"))?, theirs);
    }
    Ok(anywhere(about, &pairs.scaled(1e6)))
}
