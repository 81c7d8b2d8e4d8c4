//! In a cluster that machines join, a guest goes to its file and on to a node without running at home.

use super::*;
use crate::support::fixtures::freeze::{PREEMPT, act_as_manager};
use crate::support::{scripts, source};

const SIZE_MB: u64 = 24;

fn start(cluster: &Cluster, variables: &[(&str, &str)]) -> Counter {
    Counter::start_there(cluster, "2", &SIZE_MB.to_string(), variables)
}

fn finish(counter: Counter, context: &str) {
    counter.wait_to_grow();
    assert_eq!(images(counter.pid()), 0, "{context}");
    counter.tell_to_stop();
    assert_eq!(counter.wait(), Ended::Well, "{context}");
}

/// The attempt to freeze it discards its memory at home, and its return brings no page that is zero.
#[test]
fn locked_pages_are_resident_after_a_return() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT; echo 0 >$MOS_PLAYGROUND/node-2/etc/mosix/up.joins
        exec 9>etc/mosix/var/up.thaws; flock 9
        gcc -o locker -x c - <<'END' || fail gcc
#include <sys/mman.h>
#include <unistd.h>
int main(void) {
    if (mlock(mmap(0, 16384, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 8192)) return 1;
    for (write(1, "ready", 5);;) usleep(10000);
}
END
        mosrun ./locker >out 9>&- & p=$!; all=$p
        resident() { awk '/^Locked:/ { sum += $2 } END { print sum }' /proc/$p/smaps; }
        is_discarded() { [ $(resident) = 0 ]; }
        until_ok grep ready out; move $p 2
        mosmigrate --wait $p preempt 2>/dev/null && fail "it is frozen"
        until_ok is_discarded; move $p home
        [ $(resident) = 8 ] || fail "$(resident) kB are locked"
        "#,
    );
}

#[test]
fn an_evicted_guest_is_never_loaded_at_home() {
    isolate!();
    let cluster = Cluster::start(3);
    let _lock = act_as_manager(&cluster, 3);
    let counter = start(&cluster, &[]);
    let pid = counter.pid();
    assert!(cluster.tool(2, &["mosctl", "evacuate"]).status.success());
    wait_until("it is frozen", || {
        frozen(&cluster, pid) == Some(Frozen::Preempted)
    });
    let refusal = order(&cluster, pid as i32, Target::Node(cluster.address(2)));
    assert!(matches!(refusal, Some(Outcome::Stayed(_))), "{refusal:?}");
    assert_eq!((images(pid), counter.grows()), (1, false));
    for _ in 0..2 {
        done(&cluster, pid, Target::Node(cluster.address(3)));
        counter.wait_to_grow();
        assert_eq!((images(pid), frozen(&cluster, pid)), (0, Some(Frozen::No)));
        done(&cluster, pid, PREEMPT);
    }
    assert!(status_field(pid, "VmHWM") < SIZE_MB << 10);
    done(&cluster, pid, Target::Continue);
    finish(counter, "at home");
}

#[test]
fn an_evicted_guest_returns_if_it_cannot_wait() {
    isolate!();
    for has_manager in [false, true] {
        let cluster = Cluster::start(2);
        let _lock = has_manager.then_some(act_as_manager(&cluster, 2));
        let directory = if has_manager {
            "/no/such/directory"
        } else {
            ""
        };
        let counter = start(&cluster, &[("FREEZE_DIR", directory)]);
        assert!(cluster.tool(2, &["mosctl", "evacuate"]).status.success());
        counter.wait_to_grow();
        let said = counter.said();
        assert_eq!(
            said.contains("cannot freeze to /no/such"),
            has_manager,
            "{said}"
        );
    }
}

#[test]
fn a_failed_mover_leaves_one_copy() {
    isolate!();
    let cluster = Cluster::start(3);
    let _lock = act_as_manager(&cluster, 3);
    for point in FREEZE_POINTS.iter().filter(|it| it.starts_with("freeze")) {
        for fault in [point.to_string(), format!("{point}:die")] {
            let counter = Counter::start_there(&cluster, "2", "4", &[("MOS_FAULT", &fault)]);
            let pid = counter.pid();
            let is_frozen = order(&cluster, pid as i32, PREEMPT).unwrap().is_done();
            assert_eq!(
                frozen(&cluster, pid).unwrap().is_frozen(),
                is_frozen,
                "{fault}"
            );
            done(&cluster, pid, Target::Node(cluster.address(3)));
            finish(counter, &fault);
        }
    }
}

#[test]
fn a_failed_host_leaves_it_frozen() {
    isolate!();
    let mut cluster = Cluster::start(3);
    let _lock = act_as_manager(&cluster, 3);
    let counter = start(&cluster, &[]);
    let pid = counter.pid();
    done(&cluster, pid, PREEMPT);
    for point in ["target.pages", "target.take", "target.start"] {
        cluster.kill_node(3);
        cluster.variables = vec![("MOS_FAULT", format!("{point}:die").leak())];
        cluster.start_node(3);
        cluster.wait_all_alive();
        let outcome = order(&cluster, pid as i32, Target::Node(cluster.address(3)));
        assert!(matches!(outcome, Some(Outcome::Stayed(_))), "{point}");
        assert_eq!(frozen(&cluster, pid), Some(Frozen::Preempted), "{point}");
    }
    done(&cluster, pid, Target::Continue);
    finish(counter, "at home");
}

/// The new node fetches the file on demand, and must not take the page under the written one for zeros.
#[test]
fn a_written_page_does_not_hide_its_file_from_another_mapping() {
    let script = r#"
        cd $MOSIX_ROOT; echo 0 >$MOS_PLAYGROUND/node-2/etc/mosix/up.joins
        exec 9>etc/mosix/var/up.thaws; flock 9
        mosrun $(python) -S $program & p=$!
        until_ok test -e ready; move $p preempt; move $p 3
        touch go; wait $p || fail "wrong contents"
    "#;
    let program = source("recovery/two_mappings.py");
    scripts::playground(3, &format!("program={program:?}{script}"));
}
