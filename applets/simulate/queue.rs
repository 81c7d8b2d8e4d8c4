//! `mos simulate queue`.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use crate::config::{Paths, QueueConf, read_text};
use crate::simulate::queue::{self, Summary};
use crate::simulate::swf::Trace;
use clap::{Arg, ArgMatches, value_parser};

use crate::applets::common::{announce, named};

pub fn args() -> [Arg; 2] {
    [
        Arg::new("cpus")
            .long("cpus")
            .value_name("N")
            .value_parser(value_parser!(u32).range(1..=10_000_000))
            .help("For queue: CPUs of the cluster [default: from the trace]"),
        Arg::new("conf")
            .long("conf")
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help("For queue: also simulate the policies in this queue.conf"),
    ]
}

pub fn simulate(matches: &ArgMatches) -> io::Result<()> {
    let fair_share = QueueConf {
        fair_share: true,
        ..QueueConf::default()
    };
    let mut policies = vec![
        ("default", QueueConf::default()),
        ("fair-share", fair_share),
    ];
    if let Some(file) = matches.get_one::<PathBuf>("conf") {
        let conf = read_conf(file)?;
        if conf.out_of_order > 0 {
            eprintln!(
                "simulate: warning: the slowdown from overcommitted CPUs (out-of-order) is not modeled"
            );
        }
        policies.push(("configured", conf));
    }
    let cpus = matches.get_one("cpus").copied();
    let Some(files) = matches.get_many::<String>("workload") else {
        let seed = matches.get_one("seed").copied().unwrap_or(1);
        return compare("synthetic", Trace::synthetic(seed), cpus, &policies);
    };
    for name in files {
        File::open(name)
            .and_then(|file| Trace::read(BufReader::new(file)))
            .and_then(|trace| compare(name, trace, cpus, &policies))
            .map_err(|error| named(Path::new(name), error))?;
    }
    Ok(())
}

fn read_conf(file: &Path) -> io::Result<QueueConf> {
    let text = read_text(file)?.ok_or_else(|| named(file, io::Error::other("no such file")))?;
    let (conf, errors) = QueueConf::parse(&text, file, &Paths::from_env());
    errors
        .into_iter()
        .next()
        .map_or(Ok(conf), |error| Err(error.into()))
}

fn compare(
    name: &str,
    trace: Trace,
    cpus: Option<u32>,
    policies: &[(&str, QueueConf)],
) -> io::Result<()> {
    let unknown = || io::Error::other("the trace has no MaxProcs header; use --cpus");
    let cpus = cpus.or(trace.cpus).ok_or_else(unknown)?;
    let (jobs, too_wide): (Vec<_>, Vec<_>) = trace
        .jobs
        .into_iter()
        .partition(|job| job.cpus <= queue::widest(cpus));
    let (count, skipped, too_wide) = (jobs.len(), trace.skipped, too_wide.len());
    println!(
        "{name}: {count} jobs on {cpus} CPUs (skipped: {skipped} incomplete, {too_wide} too wide)"
    );
    let summarize = |starts: Vec<u64>| {
        Summary::of(&jobs, &starts, cpus).ok_or_else(|| io::Error::other("no job to simulate"))
    };
    let fcfs = summarize(queue::fcfs(&jobs, cpus))?;
    println!("policy     mean wait (s)    median       95%   longest  slowdown  utilisation");
    print_row("fcfs", fcfs);
    for (policy, conf) in policies {
        let starts = queue::replay(&jobs, cpus, conf.clone(), |started| {
            if started % 1000 == 0 {
                announce(&format!("{policy}: {started} of {count} jobs"));
            }
        });
        announce("");
        let starts =
            starts.ok_or_else(|| io::Error::other("the configuration lets no job start"))?;
        print_row(policy, summarize(starts)?);
    }
    Ok(())
}

fn print_row(policy: &str, it: Summary) {
    println!(
        "{policy:<10} {:>13.0} {:>9} {:>9} {:>9} {:>9.2} {:>12.3}",
        it.mean_wait, it.median_wait, it.p95_wait, it.max_wait, it.slowdown, it.utilisation
    );
}
