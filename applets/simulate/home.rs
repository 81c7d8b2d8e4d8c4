//! `mos simulate home`.

use clap::{Arg, ArgMatches};

use crate::simulate::home::{HomeCosts, MAX_CPUS, UTILIZATION};

/// Results of `mos bench scale-task`, in milliseconds: `true` and `compile`, and `busy`.
const TASK_COSTS: &str = "3.1,49";
const BUSY_COST: &str = "0.52";
const TASK_SECONDS: [f64; 6] = [0.1, 0.3, 1.0, 3.0, 10.0, 60.0];

fn milliseconds(text: &str) -> Result<f64, &'static str> {
    let number = text.parse().ok().filter(|ms| (0.0..=1e6).contains(ms));
    number.ok_or("expected milliseconds from 0 to 1000000")
}

pub fn args() -> [Arg; 2] {
    let cost = |name: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("MS")
            .value_parser(milliseconds)
    };
    [
        cost("task-cost")
            .value_delimiter(',')
            .default_value(TASK_COSTS)
            .help("For home: comma-separated home CPU times per task"),
        cost("busy-cost")
            .default_value(BUSY_COST)
            .help("For home: home CPU time per second of remote computation"),
    ]
}

pub fn simulate(matches: &ArgMatches) {
    let tasks = Vec::from_iter(matches.get_many::<f64>("task-cost").unwrap_or_default());
    let busy: f64 = matches.get_one("busy-cost").copied().unwrap_or_default();
    println!(
        "Projection: remote CPUs that one home CPU keeps {:.0}% busy, by home CPU time per task.",
        UTILIZATION * 100.0
    );
    println!("A computing process also costs {busy} ms per second. The network is not modeled.\n");
    let row = |first: &str, cell: &dyn Fn(f64) -> String| {
        let cells = Vec::from_iter(tasks.iter().map(|ms| format!("{:>10}", cell(**ms))));
        println!("{first:>11} {}", cells.join(" "));
    };
    row("task length", &|ms| format!("{ms} ms"));
    for seconds in TASK_SECONDS {
        row(&format!("{seconds} s"), &|ms| {
            let costs = HomeCosts {
                per_task: ms / 1e3,
                per_second: busy / 1e3,
            };
            match costs.remote_cpus(seconds) {
                MAX_CPUS => format!("{MAX_CPUS}+"),
                cpus => cpus.to_string(),
            }
        });
    }
}
