//! Pools that fork a worker for each task, also at each fault point of the fork server.

use crate::support::scripts;

const NODES: [&str; 4] = ["-n", "2", "--cpus", "0/0"];

/// `pool` has `$rounds` workers run below `mosrun -b`, which must say what they do natively. A program that has just been changed is on no shelf.
const POOL: &str = concat!(
    "cd $MOSIX_ROOT; gcc -O1 -o pool ",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/data/places/pool.c || fail gcc
        is_old() { [ $(($(date +%s) - $(stat -c %Z pool))) -gt 2 ]; }
        ./pool $rounds 2>where | sort -n >native; [ $(wc -l <native) = $rounds ] || fail "natively: $(cat where)"
        until_ok is_old
        pool() {
            mosrun -b ./pool $rounds 2>where | sort -n | cmp - native || echo "$MOS_FAULT $(cat where)" >>differs
        }
        is_right() { [ ! -e differs ] || fail "$(cat differs)"; }
"#
);

/// Hosts log where their mosd does, which has this variable.
fn logged(fault: &str, script: &str) {
    let log = std::env::temp_dir().join(format!("mos-places-{}-{fault}", std::process::id()));
    let log = log.to_str().unwrap();
    let variables = [
        ("MOS_LOG", "debug"),
        ("MOS_LOG_FILE", log),
        ("MOS_FAULT", fault),
    ];
    let run = || scripts::with_all(&variables, &NODES, script);
    let ended = std::panic::catch_unwind(run);
    // A script may have failed before there was one.
    let _ = std::fs::remove_file(log);
    assert!(ended.is_ok(), "{fault}");
}

#[test]
fn short_workers_reuse_a_fork_server() {
    let script = r#"
        reused() { pool; [ -e differs ] || [ $(grep -c 'shares the memory of' $MOS_LOG_FILE) -gt 3 ]; }
        until_ok reused; is_right
        hosts() { grep -lsz "^MOSIX_ROOT=$(dirname $MOSIX_ROOT)/node-2\$" $(pgrep -x 'mos-host|mos-forkserver' | sed 's|.*|/proc/&/environ|') </dev/null; }
        none() { [ -z "$(hosts)" ]; }; until_ok none
        "#;
    logged("none", &format!("rounds=32; {POOL}{script}"));
}

#[test]
fn a_worker_that_cannot_migrate_runs_on_at_home() {
    let script = r#"
        fired() { pool; [ -e differs ] || grep -q "fault point ${MOS_FAULT%:*}" $MOS_LOG_FILE; }
        until_ok fired; is_right
        "#;
    for point in ["inherited.send", "inherited.receive", "inherited.forked"] {
        for how in ["", ":die"] {
            logged(
                &format!("{point}{how}"),
                &format!("rounds=12; {POOL}{script}"),
            );
        }
    }
}
