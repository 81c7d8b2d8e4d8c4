use super::*;
use crate::home::warden::summary::unused::{Link, Period, Use};

const CPUS: Cpus = Cpus {
    home: 2,
    remote: 8,
    incompatible: 0,
    without_memory: 0,
};

fn using(cpu: f64, demand: f64) -> Use {
    Use { cpu, demand }
}

/// A pool of ten, of which eight are remote. Each computes for this share of the time.
fn pool(share: f64) -> Period {
    Period {
        home: using(2.0 * share, 2.0 * share),
        remote: using(8.0 * share, 8.0 * share),
        workers: 10,
        remote_workers: 8,
        worker_demand: 10.0 * share,
        steady_demand: if share < 1.0 { 0.0 } else { 10.0 },
        ..Period::default()
    }
}

fn at_home(workers: u32) -> Period {
    let demand = f64::from(workers);
    Period {
        home: using(demand.min(2.0), demand),
        workers,
        worker_demand: demand,
        steady_demand: demand,
        ..Period::default()
    }
}

fn with_busy_parent(mut period: Period) -> Period {
    period.home += using(1.0, 1.0);
    period.parent_demand = 1.0;
    period
}

fn over_link(round_trip: f64, queueing: f64, mut period: Period) -> Period {
    period.link = Some(Link {
        round_trip,
        queueing,
    });
    period
}

/// The obstacle and remedy of a job whose phases last for so many seconds each.
fn explain_with(
    phases: &[(u32, Period)],
    mut unused: Unused,
    cpus: Cpus,
    change: impl FnOnce(&mut Facts),
) -> String {
    let (mut elapsed, mut home_time, mut remote_time) = (0.0, 0.0, 0.0);
    for (seconds, period) in phases {
        for _ in 0..*seconds {
            let mut period = period.clone();
            period.seconds = 1.0;
            unused.add(cpus, &period);
            elapsed += 1.0;
            home_time += period.home.cpu;
            remote_time += period.remote.cpu + period.starting_cpu;
        }
    }
    let mut facts = Facts {
        cpus,
        has_workers: true,
        elapsed,
        home_time,
        remote_time,
        round_trips: 1000,
        sent: 0,
        received: 100_000_000,
        recovery: None,
        has_pool: false,
        hook_disabled_by: None,
        shortage: None,
        slurm_cpus: None,
        unused: &unused,
    };
    change(&mut facts);
    choose(&facts).map_or("none".into(), |it| format!("{}; {}", it.cause, it.remedy))
}

#[track_caller]
fn expect(phases: &[(u32, Period)], words: &str) {
    let text = explain_with(phases, Unused::default(), CPUS, |_| {});
    assert!(text.contains(words), "{text}");
}

#[test]
fn a_full_cluster_has_no_obstacle() {
    expect(&[(1, at_home(1)), (20, pool(1.0))], "none");
}

#[test]
fn sleeping_workers_are_not_busy() {
    let serial = with_busy_parent(pool(0.0));
    expect(&[(2, pool(1.0)), (8, serial)], "computed alone");
    expect(&[(8, at_home(1)), (2, pool(1.0))], "computed alone");
    expect(&[(9, at_home(1)), (2, at_home(2))], "computed alone");
    expect(&[(10, pool(0.1))], "mostly waited");
    expect(&[(10, Period::default())], "mostly waited");
    let mut tail = pool(0.1);
    tail.steady_demand = 1.0;
    expect(&[(2, pool(1.0)), (8, tail)], "idle while others computed");
}

#[test]
fn too_few_processes_have_several_causes() {
    expect(&[(10, at_home(1))], "among a pool");
    let mut threads = at_home(1);
    threads.is_threaded = true;
    expect(&[(10, threads)], "instead of threads");
    let small = [(1, at_home(1)), (10, at_home(2))];
    expect(&small, "at most 2 busy, for 10 CPUs); replace the fixed");
    let explain = |change: fn(&mut Facts)| explain_with(&small, Unused::default(), CPUS, change);
    assert!(explain(|it| it.has_workers = false).contains("use --workers"));
    assert!(explain(|it| it.slurm_cpus = Some(2)).contains("SLURM_CPUS_PER_TASK"));
    assert!(explain(|it| it.hook_disabled_by = Some(CONTAINER)).contains("into the container"));
    assert!(explain(|it| it.hook_disabled_by = Some("-I")).contains("-I has disabled the hook"));
}

#[test]
fn processes_stay_at_home_for_several_reasons() {
    let stuck = |reason: Option<&str>, free_cpus| {
        let mut period = at_home(10);
        (period.reason, period.free_cpus) = (reason.map(Into::into), free_cpus);
        [(10, period)]
    };
    expect(&stuck(Some(LOCKED), Some(0.0)), "without -L");
    expect(
        &stuck(Some("its node lacks avx512f"), Some(8.0)),
        "--portable",
    );
    let hidden = stuck(Some("it is in another pid namespace"), Some(8.0));
    expect(&hidden, "omit --pid");
    expect(&stuck(None, Some(0.5)), "other nodes were busy");
    expect(&stuck(None, Some(8.0)), "expected no gain");
    expect(&stuck(None, None), "unknown");
}

#[test]
fn unlike_cpus_matter_only_to_a_job_that_could_use_them() {
    let cpus = Cpus {
        incompatible: 20,
        ..CPUS
    };
    let explain = |period| explain_with(&[(10, period)], Unused::default(), cpus, |_| {});
    let mut crowded = pool(1.0);
    crowded.remote.cpu = 4.0;
    assert!(explain(pool(1.0)).contains("20 of the cluster's CPUs lacked"));
    assert!(explain(crowded).contains("--portable"));
    assert!(explain(at_home(2)).contains("too few workers"));
}

#[test]
fn waiting_for_a_cpu_is_blamed_on_its_node() {
    let mut crowded = pool(1.0);
    crowded.remote.cpu = 3.0;
    expect(&[(10, crowded)], "other nodes were busy");
    let mut served = pool(0.2);
    (served.deputies, served.round_trips) = (using(1.5, 6.0), 5000.0);
    expect(&[(10, served)], "CPUs of this node");
}

#[test]
fn only_a_measured_link_is_blamed() {
    let mut short = pool(0.1);
    (short.round_trips, short.hosts) = (300.0, using(0.1, 0.1));
    expect(
        &[(10, over_link(0.025, 0.0, short.clone()))],
        "too short for the link",
    );
    expect(
        &[(10, with_busy_parent(short.clone()))],
        "tasks were too short (",
    );
    (short.round_trips, short.hosts) = (30_000.0, using(4.0, 4.0));
    expect(&[(10, short)], "tasks were too short (");

    let mut noisy = over_link(0.002, 0.02, pool(0.1));
    (noisy.round_trips, noisy.bytes, noisy.is_home_saturated) = (2000.0, 1e6, true);
    expect(&[(10, noisy)], "CPUs of this node");

    let mut bulk = pool(0.1);
    bulk.bytes = 6e6;
    expect(
        &[(10, over_link(0.025, 0.2, bulk.clone()))],
        "link was saturated",
    );
    expect(&[(10, over_link(0.025, 0.0, bulk.clone()))], "unknown");
    expect(&[(10, over_link(0.025, 0.2, pool(0.1)))], "mostly waited");
    bulk.hosts = using(4.0, 4.0);
    expect(&[(10, bulk)], "copied their data");
}

#[test]
fn recovery_points_are_blamed_for_the_traffic_that_they_dominate() {
    let explain = |period: &Period, bytes, protected_share| {
        explain_with(&[(10, period.clone())], Unused::default(), CPUS, |it| {
            // A first run also sends the program's libraries.
            it.sent = 85_000_000;
            it.recovery = Some(ProtectionReport {
                bytes,
                protected_share,
            });
        })
    };
    let mut bulk = over_link(0.025, 0.2, pool(0.1));
    bulk.bytes = 6e6;
    assert!(explain(&bulk, 90_000_000, 0.5).contains("--no-survive"));
    assert!(explain(&bulk, 10_000_000, 1.0).contains("link was saturated"));
    let mut short = over_link(0.025, 0.0, pool(0.1));
    short.round_trips = 300.0;
    assert!(explain(&short, 90_000_000, 1.0).contains("--no-survive"));
    assert!(explain(&short, 90_000_000, 0.1).contains("too short for the link"));
    assert!(explain(&at_home(2), 90_000_000, 1.0).contains("too few workers"));
}

#[test]
fn imports_are_start_up_even_if_they_fill_the_cpus() {
    let mut starting = pool(0.0);
    (starting.starting, starting.starting_cpu) = (10, 10.0);
    expect(&[(8, starting), (2, pool(1.0))], "importing modules");

    let mut reading = over_link(0.025, 0.0, pool(0.05));
    reading.round_trips = 300.0;
    let spawned = |phases: &[_]| {
        let mut unused = Unused::default();
        unused.on_spawned_worker();
        explain_with(phases, unused, CPUS, |_| {})
    };
    assert!(spawned(&[(8, reading.clone()), (2, pool(1.0))]).contains("importing modules"));
    assert!(spawned(&[(2, pool(1.0)), (8, reading)]).contains("too short for the link"));
}

#[test]
fn no_cause_is_named_without_evidence() {
    // The hosts of an older release answer no probes.
    let unmeasured = explain_with(&[(10, pool(1.0))], Unused::default(), CPUS, |it| {
        it.remote_time = 5.0;
    });
    assert!(unmeasured.starts_with("unknown"), "{unmeasured}");
    let mut crowded = pool(1.0);
    crowded.remote.cpu = 0.0;
    let mut tail = pool(0.1);
    tail.steady_demand = 1.0;
    let serial = with_busy_parent(pool(0.0));
    expect(
        &[(3, crowded), (3, tail), (3, serial), (3, pool(0.1))],
        "unknown",
    );
}
