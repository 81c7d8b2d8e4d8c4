//! The web monitor with Chromium and with Prometheus's checker.

mod simulated;

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use mos::sys::spawn::{dies_with_us, fresh};
use mos::sys::unix::SIGKILL;

use crate::support::fixtures::monitor::with_monitor;
use crate::support::{MOS, Scratch, process, require, source};

#[test]
fn the_page_works_in_a_browser() {
    with_monitor("needs chromium; python3 -m page || fail page");
}

#[test]
fn the_report_of_a_job_works_in_a_browser() {
    with_monitor("needs chromium; cd $MOSIX_ROOT; python3 -m report || fail report");
}

#[test]
fn the_live_view_works_in_a_browser() {
    with_monitor("needs chromium; cd $MOSIX_ROOT; python3 -m live $MOS_DASHBOARD || fail live");
}

#[test]
fn promtool_accepts_the_metrics() {
    with_monitor(
        r#"
        needs promtool
        has() { python3 -c 'import client; print(client.get("/metrics"))' >text; grep $1 text; }
        mosrun -q -h sleep 1000 & all=$!
        until_ok grep -qx sleep /proc/$all/comm
        move $all 2
        for name in migration_pause queue_reserved doctor node_load; do until_ok has ^mos_$name; done
        promtool check metrics <text || fail promtool
        "#,
    );
}

/// Also the benchmark: use `--nocapture`, and name a release build in `MOS_MONITOR_BINARY`.
#[test]
fn a_thousand_nodes_are_shown() {
    if !require::tools(&["chromium"]) {
        return;
    }
    let root = Scratch::new("monitor");
    let _mosd = simulated::Mosd::start(root.path());
    let mut command = fresh(std::env::var_os("MOS_MONITOR_BINARY").unwrap_or(MOS.into()));
    command
        .args(["mosmon", "--web", "0"])
        .env("MOSIX_ROOT", root.path());
    dies_with_us(&mut command, SIGKILL);
    let mut monitor = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(monitor.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();

    let mut script = fresh("python3");
    script
        .arg("-B")
        .arg(source("monitor/large.py"))
        .arg(monitor.id().to_string());
    script.env("MOS_DASHBOARD", line.split_whitespace().last().unwrap());
    let out = process::run(script, Duration::from_secs(600));
    monitor.kill().unwrap();
    monitor.wait().unwrap();
    print!("{}", String::from_utf8_lossy(&out.stdout));
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&out.stderr)
    );
}
