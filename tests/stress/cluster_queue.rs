//! The cluster-wide queue with 1,000 jobs while daemons and the network fail, and with partners.

use std::fs;

use mos::wire::queue::{Reason, client};

use crate::support::bed::{Bed, TWO_MACHINES};
use crate::support::cluster::wait_until;
use crate::support::fixtures::queued::{Queued, scenario};
use crate::support::isolation::isolate;
use crate::support::scripts;

const JOBS: usize = 1000;

#[test]
fn killed_daemons_neither_lose_nor_repeat_nor_reorder_jobs() {
    isolate!();
    let mut queued = Queued::start(3, 64);
    for number in 0..JOBS {
        let priority = format!("-q{}", 50 + number % 3);
        queued.submit(2 + (number % 2) as u8, &[&priority, "-h"], "");
    }
    let order = queued.order(2, JOBS);
    queued.set_limit(1);
    for (round, node) in [1, 2, 3].into_iter().cycle().take(12).enumerate() {
        queued.started(50 * (round + 1));
        queued.restart(node);
    }
    // Node 2 takes over, and later hands the queue back.
    queued.cluster.kill_node(1);
    queued.started(800);
    queued.restart(1);
    assert_eq!(queued.failures(), [0; 0]);
    assert_eq!(queued.started(JOBS), order);
}

#[test]
fn jobs_outlast_the_daemon_of_their_target_node() {
    isolate!();
    let mut queued = Queued::start(2, 64);
    for _ in 0..100 {
        queued.submit(1, &["-2"], "");
    }
    let order = queued.order(1, 100);
    queued.set_limit(1);
    for (round, node) in [2, 1].into_iter().cycle().take(8).enumerate() {
        queued.started(10 * (round + 1));
        queued.restart(node);
    }
    assert_eq!(queued.failures(), [0; 0]);
    assert_eq!(queued.started(100), order);
}

#[test]
fn the_lines_of_a_command_file_outlast_a_long_outage() {
    scripts::balanced(
        &["-n", "1"],
        r#"
        { echo 'kill -9 $(cat $MOSIX_ROOT/etc/mosix/var/mosd.pid); touch killed'; seq -f 'echo %g' 5; } >lines
        mosrun -q -S1 lines >out & job=$!
        until_ok test -e killed
        # Programs without -q give up after a few seconds.
        ! mosrun true && ! mosrun true || fail "mosd is still running"
        mosd -f --cpus 1 &
        wait $job && seq 5 | cmp - out || fail "lines were lost"
        kill $!
        "#,
    );
}

#[test]
fn a_partition_neither_loses_nor_repeats_nor_reorders_jobs() {
    let bed = Bed {
        network_timeout: Some(9),
        ..TWO_MACHINES
    };
    bed.expect(
        "queue_partition",
        &[
            "each job ran once, in order",
            "the queue is unavailable",
            "-Q ran",
        ],
    );
}

#[test]
fn a_partner_gets_jobs_only_while_it_accepts_them() {
    isolate!();
    let mut queued = Queued::start(2, 1);
    let configure = |queued: &Queued, node: u8, accepts: u8| {
        let (cluster, paths) = (&queued.cluster, queued.cluster.paths(node));
        let partner = format!(
            "other\n50 1 {accepts}\n{} 1 1 1 1\n",
            cluster.address(3 - node)
        );
        fs::write(paths.map(), format!("{} 1\n", cluster.address(node))).unwrap();
        fs::create_dir_all(paths.partners()).unwrap();
        fs::write(paths.partners().join("other"), partner).unwrap();
        assert!(cluster.tool(node, &["mossetpe"]).status.success());
    };
    configure(&queued, 1, 0);
    configure(&queued, 2, 0);
    queued.set_limit(9);
    queued.submit(1, &["-h"], "exec sleep 1000");
    queued.started(1);
    queued.submit(1, &[], "exec sleep 1000");
    wait_until("the job has declined the partner", || {
        let jobs = client::listing(&queued.cluster.paths(1)).unwrap().jobs;
        jobs.iter().any(|entry| entry.reason == Some(Reason::Cpus))
    });
    configure(&queued, 2, 1);
    queued.started(2);
    wait_until("the job is a guest of the partner", || {
        String::from_utf8_lossy(&queued.cluster.tool(2, &["mosps", "-V"]).stdout)
            .lines()
            .count()
            == 2
    });
}

#[test]
fn each_gpu_has_one_job() {
    scenario("gpus");
}

#[test]
fn only_lost_jobs_are_retried() {
    scenario("retry");
}

#[test]
fn limits_settings_and_history_outlast_mosd() {
    scenario("restart");
}

#[test]
fn a_node_without_the_directory_fails_no_job() {
    scenario("bad_node");
}

#[test]
fn migrations_pipelines_and_hangups_stall_no_job() {
    scenario("reality");
}

#[test]
fn the_snakemake_profile_runs_a_workflow() {
    scenario("snakemake");
}
