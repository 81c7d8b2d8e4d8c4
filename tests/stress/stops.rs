//! Programs that are stopped (`SIGSTOP`) at any moment, also on their way: they stand still wherever they are, all nodes answer, orders are
//! answered, and the programs go on as if nothing had been, or end when they are killed.

use std::time::{Duration, Instant};

use mos::sys::{procfs, unix};
use mos::wire::control::{FromMosd, Place, ProcInfo, ToMosd};

use crate::support::cluster::{Cluster, errors, wait_until};
use crate::support::counter::Counter;
use crate::support::fixtures::kills::{all_end_well, place};
use crate::support::isolation::isolate;
use crate::support::parts;
use crate::support::random::{self, Random};

/// How soon a node tells what is there, also where a host waits for its guest's home.
const SOON: Duration = Duration::from_secs(2);

/// The guests of a node; all of its hosts must say theirs.
fn guests(cluster: &Cluster, node: u8, context: &str) -> Vec<ProcInfo> {
    let list = ToMosd::List {
        local: false,
        guests: true,
    };
    let begin = Instant::now();
    let answer = cluster.client(node).ask(&list).unwrap();
    assert!(begin.elapsed() < SOON, "{context}: node {node} is slow");
    match answer {
        FromMosd::Procs { procs, silent: 0 } => procs,
        other => panic!("{context}: node {node} says {other:?}"),
    }
}

/// What it has computed so far, at home and elsewhere, in nanoseconds.
fn used(cluster: &Cluster, pid: i32, context: &str) -> u64 {
    let there = (2..=3).flat_map(|node| guests(cluster, node, context));
    let there = there.filter(|guest| guest.origpid == Some(pid));
    let all = there.map(|guest| guest.pid).chain([pid]);
    let threads = all.flat_map(|pid| procfs::threads(pid).unwrap_or_default());
    threads
        .filter_map(|tid| Some(procfs::schedule(tid).ok()?.0))
        .sum()
}

fn stands_still(cluster: &Cluster, pid: i32, context: &str) {
    wait_until(&format!("{context}: it stands still"), || {
        let before = used(cluster, pid, context);
        std::thread::sleep(Duration::from_millis(5));
        procfs::stat(pid).unwrap().state == b'T' && used(cluster, pid, context) == before
    });
}

/// Where it is, its host says that it is stopped, and does not let it go.
fn is_held(cluster: &Cluster, pid: i32, context: &str) {
    let mut node = None;
    wait_until(&format!("{context}: its host knows"), || {
        // Who has all of it when it is stopped is still to say so.
        node = match place(cluster, pid as u32) {
            Some(Place::Away(node)) => Some(node.octets()[3]),
            _ => None,
        };
        let knows = |node: u8| {
            let guests = guests(cluster, node, context);
            let mut ours = guests.iter().filter(|guest| guest.origpid == Some(pid));
            ours.any(|guest| guest.stays.is_some())
        };
        node.is_none_or(knows)
    });
    let Some(node) = node else {
        return;
    };
    let other = if node == 2 { "3" } else { "2" };
    let begin = Instant::now();
    let answer = cluster.tool(1, &["mosmigrate", "--wait", &pid.to_string(), other]);
    assert!(begin.elapsed() < SOON, "{context}: {answer:?}");
    let said = errors(&answer);
    assert!(
        said.contains("it is stopped") || said.contains("another migration is in progress"),
        "{context}: {said}"
    );
}

fn is_stopped_anywhere(start: impl Fn(&Cluster) -> Counter) {
    let cluster = Cluster::start(3);
    let seed = random::seed();
    let mut random = Random::new(seed);
    let counter = start(&cluster);
    let pid = counter.pid() as i32;
    let rounds = std::env::var("MOS_ROUNDS").map_or(25, |text| text.parse().unwrap());
    for round in 0..rounds {
        let to = ["2", "3", "home"][random.below(3) as usize];
        let context = format!("seed {seed}, round {round}, to {to}");
        cluster.tool(1, &["mosmigrate", &pid.to_string(), to]);
        // Most stops meet the move; some come when its host looks at home by itself.
        let most = [5_000, 30_000, 1_200_000][random.below(3) as usize];
        std::thread::sleep(Duration::from_micros(random.below(most)));
        unix::kill(pid, unix::SIGSTOP).unwrap();
        stands_still(&cluster, pid, &context);
        is_held(&cluster, pid, &context);
        unix::kill(pid, unix::SIGCONT).unwrap();
        counter.wait_to_grow();
    }
    all_end_well(&cluster, vec![counter], &format!("seed {seed}"));
    // One that is stopped and killed leaves nothing behind.
    let counter = start(&cluster);
    let pid = counter.pid();
    cluster.tool(1, &["mosmigrate", &pid.to_string(), "2"]);
    std::thread::sleep(Duration::from_micros(random.below(30_000)));
    unix::kill(pid as i32, unix::SIGSTOP).unwrap();
    stands_still(&cluster, pid as i32, "before it is killed");
    parts::kill(pid);
    wait_until("it has ended", || !counter.runs());
    wait_until("no host is left", || {
        parts::find(&cluster, "mos-host").is_empty()
    });
}

#[test]
fn a_program_is_stopped_wherever_it_is() {
    isolate!();
    is_stopped_anywhere(Counter::start);
}

#[test]
fn a_program_with_threads_is_stopped_wherever_it_is() {
    isolate!();
    is_stopped_anywhere(|cluster| Counter::start_threads(cluster, &[]));
}

#[test]
fn a_program_that_waits_is_stopped_wherever_it_is() {
    isolate!();
    is_stopped_anywhere(|cluster| Counter::start_waiting(cluster, &[], "2"));
}
