//! Frozen processes: they use nothing, depend on nobody, and go on as if nothing had been.

mod guests;
mod policy;
mod space;

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;

use mos::migrate::fault::FREEZE_POINTS;
use mos::sys::spawn::fresh;
use mos::sys::unix;
use mos::wire::control::{FromMosd, Frozen, Outcome, Target, ToMosd};

use crate::support::cluster;
use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::freeze::{FREEZE, Program, done, frozen, list, order};
use crate::support::isolation::isolate;
use crate::support::parts;
use crate::support::process::status_field;

const SIGHUP: i32 = unix::SIGHUP;

const SIGSTOP: i32 = unix::SIGSTOP;

const SIGCONT: i32 = 18;

/// The files without a name that `pid` has open in a directory for frozen memory.
fn images_in(pid: u32) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let paths = entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let paths = paths.map(|path| path.to_string_lossy().into_owned());
    paths
        .filter(|path| path.contains("/freeze/") && path.ends_with("(deleted)"))
        .collect()
}

fn images(pid: u32) -> usize {
    images_in(pid).len()
}

fn rss_kb(pid: u32) -> u64 {
    status_field(pid, "VmRSS")
}

#[test]
fn a_frozen_process_uses_nothing_and_outlives_its_warden_and_its_mosd() {
    isolate!();
    let mut cluster = Cluster::start(1);
    let counter = Counter::start(&cluster);
    let pid = counter.pid();
    for round in 0..4 {
        done(&cluster, pid, FREEZE);
        assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual));
        assert_eq!(images(pid), 1);
        assert!(rss_kb(pid) < 200, "{} kB", rss_kb(pid));
        assert!(!counter.grows());
        match round {
            1 => {
                let warden = parts::find(&cluster, "mos-warden")[0];
                parts::kill(warden);
                wait_until("there is another warden that knows", || {
                    parts::find(&cluster, "mos-warden") != [warden]
                        && frozen(&cluster, pid) == Some(Frozen::Manual)
                });
            }
            2 => {
                cluster.kill_node(1);
                cluster.start_node(1);
                wait_until("the new mosd knows", || {
                    frozen(&cluster, pid) == Some(Frozen::Manual)
                });
            }
            _ => {}
        }
        // Frozen, it takes no other order.
        let node = Target::Node(cluster.address(1));
        assert_eq!(order(&cluster, pid as i32, node), Some(Outcome::Done));
        assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual));
        done(&cluster, pid, Target::Continue);
        assert_eq!(frozen(&cluster, pid), Some(Frozen::No));
        assert_eq!(images(pid), 0);
        counter.wait_to_grow();
    }
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
}

#[test]
fn an_order_that_comes_while_another_is_under_way_is_obeyed() {
    isolate!();
    let cluster = Cluster::start(2);
    let large = "m = b'x' * 150000000\nprint('ready', flush=True)\nwhile 1: pass";
    let mut program = Program::start(&cluster, &["python3", "-c", large]);
    program.says("ready");
    let pid = program.child.id();
    let begin = |to: Target| {
        let (pid, wait) = (pid as i32, false);
        let answer = cluster.client(1).ask(&ToMosd::Move { pid, to, wait });
        assert!(matches!(answer, Ok(FromMosd::Result(Outcome::Done))));
    };
    let away = Target::Node(cluster.address(2));
    for (first, second, last) in [
        (FREEZE, Target::Continue, Frozen::No),
        (away, FREEZE, Frozen::Manual),
        (Target::Continue, FREEZE, Frozen::Manual),
        (Target::Continue, Target::Continue, Frozen::No),
    ] {
        begin(first);
        let outcome = order(&cluster, pid as i32, second);
        assert_eq!(outcome, Some(Outcome::Done), "{first:?}, {second:?}");
        assert_eq!(frozen(&cluster, pid), Some(last), "{first:?}, {second:?}");
    }
    // Of two that wait the later counts.
    begin(FREEZE);
    begin(Target::Continue);
    assert_eq!(order(&cluster, pid as i32, FREEZE), Some(Outcome::Done));
    assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual));
    program.child.kill().unwrap();
    program.end();
}

const HANDLER: &str = r#"
import signal, sys, time
seen = []
def note(number, frame):
    seen.append(number)
    print("signal", number, flush=True)
signal.signal(signal.SIGUSR1, note)
signal.signal(signal.SIGALRM, note)
signal.setitimer(signal.ITIMER_REAL, 0.05)
print("ready", flush=True)
while len(seen) < 2:
    signal.pause()
print("both", flush=True)
time.sleep(100)
"#;

#[test]
fn signals_wait_end_or_stop_it() {
    isolate!();
    const SIGUSR1: i32 = 10;
    let cluster = Cluster::start(1);
    let mut program = Program::start(&cluster, &["python3", "-c", HANDLER]);
    program.says("ready");
    let pid = program.child.id();
    done(&cluster, pid, FREEZE);
    let before = program.said();
    unix::kill(pid as i32, SIGUSR1).unwrap();
    let stopped = || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        stat.rsplit(") ").next().unwrap().starts_with('T')
    };
    unix::kill(pid as i32, SIGSTOP).unwrap();
    wait_until("it is stopped", stopped);
    unix::kill(pid as i32, SIGCONT).unwrap();
    wait_until("it is not stopped", || !stopped());
    assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual));
    assert_eq!(program.said(), before);
    done(&cluster, pid, Target::Continue);
    program.says("both");
    assert_eq!(program.said().matches("signal").count(), 2);
    // It sleeps; frozen there, a signal without a handler ends it at once.
    done(&cluster, pid, FREEZE);
    assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual));
    unix::kill(pid as i32, SIGHUP).unwrap();
    assert_eq!(program.end().signal(), Some(SIGHUP));
}

#[test]
fn whatever_fails_it_runs_or_is_frozen() {
    isolate!();
    for point in FREEZE_POINTS {
        for fault in [point.to_string(), format!("{point}:die")] {
            let mut cluster = Cluster::files(1);
            cluster.start_node(1);
            let counter = Counter::start_with(&cluster, &[("MOS_FAULT", &fault)]);
            let pid = counter.pid();
            let froze = order(&cluster, pid as i32, FREEZE).unwrap();
            let is = frozen(&cluster, pid);
            match froze {
                Outcome::Done => assert_eq!(is, Some(Frozen::Manual), "{fault}"),
                Outcome::Stayed(_) => {
                    assert_eq!(is, Some(Frozen::No), "{fault}");
                    counter.wait_to_grow();
                }
                Outcome::Gone | Outcome::Moved(_) => panic!("{fault}"),
            }
            if point.starts_with("thaw") {
                let went_on = order(&cluster, pid as i32, Target::Continue).unwrap();
                assert!(matches!(went_on, Outcome::Stayed(_)), "{fault}");
                assert_eq!(frozen(&cluster, pid), Some(Frozen::Manual), "{fault}");
                assert_eq!((images(pid), counter.grows()), (1, false), "{fault}");
                unix::kill(pid as i32, unix::SIGKILL).unwrap();
            } else {
                assert_eq!(
                    order(&cluster, pid as i32, Target::Continue),
                    Some(Outcome::Done),
                    "{fault}"
                );
                counter.wait_to_grow();
                counter.tell_to_stop();
                assert_eq!(counter.wait(), Ended::Well, "{fault}");
            }
        }
    }
}
