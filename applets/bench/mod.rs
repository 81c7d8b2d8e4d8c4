//! bench: what mos costs, each figure as a ratio of two sides that are measured in turns.
//!
//! It starts a playground, in which it runs again under another name to measure.

mod batch;
mod blocks;
mod busy;
mod checkpoints;
mod cputime;
mod criu;
mod crowd;
mod family;
mod figures;
mod jobs;
mod lab;
mod link;
pub mod makespan;
mod messages;
mod pauses;
mod peer;
mod queued;
mod report;
mod scale;
mod scratch;
mod stats;
mod taking;
pub mod worker;
mod works;

use std::ffi::OsString;
use std::io;

use clap::{Arg, ArgAction, Command};
use serde::Serialize;

use crate::applets::common::{USAGE, announce, fail, parse};
use crate::applets::encoding::Encoding;
use crate::applets::playground;
use figures::FIGURES;
use lab::Lab;
use report::{Figure, Placement};

/// The name under which it measures, inside of its playground.
pub const INSIDE: &str = "mos-bench-inside";

pub fn command() -> Command {
    Command::new("bench")
        .about("measure the performance of mos on this machine")
        .version(env!("MOS_VERSION"))
        .args(Encoding::args(
            "Print the results in machine-readable form (RON)",
        ))
        .arg(
            Arg::new("quick")
                .long("quick")
                .action(ArgAction::SetTrue)
                .help("Run a short smoke test with little memory; timings are not meaningful"),
        )
        .arg(
            Arg::new("slow-link")
                .long("slow-link")
                .action(ArgAction::SetTrue)
                .help("Also run the jobs benchmarks over a 1 Gbit/s, 0.2 ms link (requires root)"),
        )
        .arg(
            Arg::new("one-node")
                .long("one-node")
                .action(ArgAction::SetTrue)
                .help("Also run the jobs benchmarks on a single node"),
        )
        .arg(
            Arg::new("processes")
                .long("processes")
                .value_name("N")
                .value_delimiter(',')
                .value_parser(clap::value_parser!(u16).range(1..))
                .help("Comma-separated sizes for the scale benchmarks [default: 20,200,2000]"),
        )
        .arg(
            Arg::new("names")
                .value_name("NAME")
                .num_args(0..)
                .help("Benchmarks to run; \"jobs\" and \"scale\" select groups [default: all]"),
        )
}

struct Options {
    encoding: Option<Encoding>,
    quick: bool,
    besides: Vec<Placement>,
    names: Vec<String>,
    processes: Option<Vec<usize>>,
}

/// `jobs` and `scale` stand for all benchmarks with that prefix.
fn selects(name: &str, figure: &str) -> bool {
    name == figure || matches!(name, "jobs" | "scale") && figure.starts_with(name)
}

fn options(args: &[OsString]) -> Result<Options, i32> {
    let matches = parse(command(), args)?;
    let names: Vec<String> = matches
        .get_many("names")
        .unwrap_or_default()
        .cloned()
        .collect();
    if let Some(name) = names
        .iter()
        .find(|name| FIGURES.iter().all(|(about, _)| !selects(name, about.name)))
    {
        let all: Vec<&str> = FIGURES.iter().map(|(about, _)| about.name).collect();
        eprintln!(
            "bench: unknown benchmark \"{name}\" (available: {})",
            all.join(", ")
        );
        return Err(USAGE);
    }
    let besides = [
        ("slow-link", Placement::Link),
        ("one-node", Placement::OneNode),
    ];
    let besides = besides
        .into_iter()
        .filter(|(flag, _)| matches.get_flag(flag));
    Ok(Options {
        besides: besides.map(|(_, placement)| placement).collect(),
        encoding: Encoding::selected(&matches),
        quick: matches.get_flag("quick"),
        processes: matches
            .get_many::<u16>("processes")
            .map(|sizes| sizes.map(|it| usize::from(*it)).collect()),
        names,
    })
}

pub fn run(args: &[OsString]) -> i32 {
    match options(args) {
        Ok(_) => playground::run_own(INSIDE, 2, &[], &args[1..]),
        Err(status) => status,
    }
}

/// Measures, inside of a playground.
pub fn run_inside(args: &[OsString]) -> i32 {
    match options(args) {
        Ok(options) => measure(&options).unwrap_or_else(|error| fail("bench", error)),
        Err(status) => status,
    }
}

/// All that was found out.
#[derive(Serialize)]
struct Findings {
    version: &'static str,
    /// Whether the program was built for speed.
    optimised: bool,
    cpus: usize,
    kernel: String,
    figures: Vec<Figure>,
    /// Figures that could not be taken, and why.
    failed: Vec<(&'static str, String)>,
    /// Figures for which this machine lacks something, and what.
    skipped: Vec<(&'static str, String)>,
}

fn measure(options: &Options) -> io::Result<i32> {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let mut findings = Findings {
        version: env!("CARGO_PKG_VERSION"),
        optimised: !cfg!(debug_assertions),
        cpus: crate::sys::affinity::allowed()?.len(),
        kernel: kernel.trim().to_owned(),
        figures: Vec::new(),
        failed: Vec::new(),
        skipped: Vec::new(),
    };
    if !findings.optimised {
        eprintln!(
            "bench: warning: this is a debug build; use cargo build --release for valid timings"
        );
    }
    if options.encoding.is_none() {
        println!("{} CPUs, Linux {}", findings.cpus, findings.kernel);
        println!("{}", report::heading());
    }
    let mut lab = Lab::open(options.quick, options.besides.clone())?;
    lab.processes.clone_from(&options.processes);
    for (about, take) in FIGURES {
        if !options.names.is_empty() && !options.names.iter().any(|name| selects(name, about.name))
        {
            continue;
        }
        announce(about.name);
        let taken = take(&mut lab, *about);
        announce("");
        match taken {
            Ok(figures) => {
                for figure in figures.iter().filter(|_| options.encoding.is_none()) {
                    println!("{}", figure.line());
                }
                findings.figures.extend(figures);
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                eprintln!("bench: {} skipped: {error}", about.name);
                findings.skipped.push((about.name, error.to_string()));
            }
            Err(error) => {
                eprintln!("bench: {}: {error}", about.name);
                findings.failed.push((about.name, error.to_string()));
            }
        }
    }
    if let Some(encoding) = options.encoding {
        print!("{}", encoding.encode(&findings)?);
    }
    Ok(i32::from(!findings.failed.is_empty()))
}
