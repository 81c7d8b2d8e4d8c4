//! A move to where there is not memory enough for the process: it runs on where it was. Root may limit memory by a control group.

use std::fs;
use std::path::{Path, PathBuf};

use mos::sys::procfs;
use mos::wire::control::Place;

use crate::support::cluster::{Cluster, wait_until};
use crate::support::counter::{Counter, Ended};
use crate::support::fixtures::kills::{migrate, moved, place};
use crate::support::isolation::isolate;
use crate::support::require;

/// Much more than the limit.
const PROGRAM_MIB: &str = "160";

const LIMIT: &str = "67108864";

/// A control group that goes when this does.
struct Group(PathBuf);

impl Group {
    /// `None`: there is no such group to be had here, for the reason that is told.
    fn limited() -> Option<Group> {
        let name = format!("mos-full-{:x}", mos::sys::unix::random_u64());
        for (mount, limit) in [
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            ("/sys/fs/cgroup", "memory.max"),
        ] {
            let group = Group(Path::new(mount).join(&name));
            if fs::create_dir(&group.0).is_ok() && fs::write(group.0.join(limit), LIMIT).is_ok() {
                return Some(group);
            }
        }
        require::skip("a memory cgroup (root)");
        None
    }

    fn take(&self, pid: u32) {
        fs::write(self.0.join("cgroup.procs"), pid.to_string()).unwrap();
    }

    /// Has the process in the group around this one.
    fn release(&self, pid: u32) {
        let around = self.0.parent().unwrap();
        fs::write(around.join("cgroup.procs"), pid.to_string()).unwrap();
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // It is left when the last process of it has been reaped.
        wait_until("the control group is empty", || {
            !self.0.exists() || fs::remove_dir(&self.0).is_ok()
        });
    }
}

/// A program that is ordered `to` a node without the memory for it stays where it `runs`, and ends well.
fn is_refused(cluster: &Cluster, mut counter: Counter, (to, runs): (&str, Place), context: &str) {
    let output = migrate(cluster, counter.pid(), to);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{context}: {output:?}");
    assert!(said.contains("memory"), "{context}: {said}");
    counter.must_run(context);
    counter.wait_to_grow();
    let place = place(cluster, counter.pid());
    assert_eq!(place, Some(runs), "{context}");
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well, "{context}");
    cluster.wait_all_alive();
}

#[test]
fn a_process_for_which_a_node_lacks_memory_runs_on_where_it_was() {
    isolate!();
    let Some(group) = Group::limited() else {
        return;
    };
    let cluster = Cluster::start(2);
    group.take(cluster.pid(2));
    // Stopped as a whole, in rounds, and with memory that would come late, without and with rounds before.
    for (live_from, late) in [
        ("1000000000000", "never"),
        ("0", "never"),
        ("1000000000000", "always"),
        ("0", "always"),
    ] {
        let context = format!("MOS_LIVE_FROM={live_from} MOS_LATE={late}");
        let variables = [("MOS_LIVE_FROM", live_from), ("MOS_LATE", late)];
        let counter = Counter::start_of_size(&cluster, PROGRAM_MIB, &variables);
        is_refused(&cluster, counter, ("2", Place::Home), &context);
    }
    drop(cluster);
}

#[test]
fn a_process_for_which_home_lacks_memory_runs_on_where_it_is() {
    isolate!();
    let Some(group) = Group::limited() else {
        return;
    };
    let cluster = Cluster::start(2);
    let away = Place::Away(cluster.address(2));
    for live_from in ["1000000000000", "0"] {
        let context = format!("MOS_LIVE_FROM={live_from}");
        // What it has at home is little.
        let variables = [("MOS_LIVE_FROM", live_from)];
        let counter = Counter::start_there(&cluster, "2", PROGRAM_MIB, &variables);
        group.take(counter.pid());
        is_refused(&cluster, counter, ("home", away), &context);
    }
    drop(cluster);
}

#[test]
fn home_keeps_its_copy_of_a_process_only_while_it_has_memory_to_spare() {
    isolate!();
    let Some(group) = Group::limited() else {
        return;
    };
    let cluster = Cluster::start(2);
    let mut counter = Counter::start_of_size(&cluster, PROGRAM_MIB, &[]);
    let (pid, mebibytes) = (counter.pid(), PROGRAM_MIB.parse::<u64>().unwrap());
    let copy = || procfs::own_bytes(pid as i32).unwrap() >> 20;
    moved(&cluster, pid, "2", Place::Away(cluster.address(2)));
    assert!(copy() >= mebibytes);
    group.take(pid);
    wait_until("home has its memory back", || copy() < 8);
    counter.wait_to_grow();
    group.release(pid);
    moved(&cluster, pid, "home", Place::Home);
    assert!(copy() >= mebibytes);
    counter.must_run("home again");
    counter.wait_to_grow();
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well);
    drop(cluster);
}
