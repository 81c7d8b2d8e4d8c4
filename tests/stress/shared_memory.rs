//! Remote access to shared memory, with many operands and with random migration.

use crate::support::fixtures::shared_memory::{Setup, script};

// The programs start on node 2. At home, they could finish before `--shake` migrates them.
const LITMUS: &str = "
    for case in message_passing counters tearing; do passes -2 $bin/litmus $case 3000; done
    for case in store_buffering wakeups io_ordering; do passes -2 $bin/litmus $case 300; done";

const INSTRUCTIONS: &str = r#"
    groups="integer locked addressing strings x87 sse"
    grep -qw avx2 /proc/cpuinfo && groups+=" avx"
    grep -qw avx512vl /proc/cpuinfo && groups+=" avx512"
    for group in $groups; do passes -2 $bin/instructions $group $seed $rounds; done
    for group in unsupported unusual; do passes -2 $bin/instructions $group $seed 4; done"#;

#[test]
fn instructions_match_the_cpu() {
    script(&format!("rounds=12{INSTRUCTIONS}; forwarded 8"));
}

/// Each round's `mmap` sends the program home, so it must last until it is shaken again.
#[test]
fn instructions_match_the_cpu_under_shake() {
    Setup::shaken(50).run(&format!("rounds=600{INSTRUCTIONS}; forwarded 3"));
}

#[test]
fn litmus_tests() {
    script(&format!("{LITMUS}; forwarded 12"));
}

#[test]
fn litmus_tests_under_shake() {
    Setup::shaken(50).run(&format!("{LITMUS}; forwarded 3"));
}

#[test]
fn litmus_tests_as_an_ordinary_user_on_an_old_kernel() {
    Setup {
        logs_requests: false,
        unprivileged: true,
        old_kernel: true,
        shake_ms: None,
    }
    .run(&format!("{LITMUS}; forwarded 12"));
}

#[test]
fn python_pools_with_every_start_method() {
    script(
        "for kind in pool executor; do for method in fork spawn forkserver; do
            passes python3 $data/pools.py $kind $method
        done; done
        forwarded 12 /dev/shm/",
    );
}

#[test]
fn four_sqlite_wal_writers_under_shake() {
    Setup::shaken(50).run("passes python3 $data/wal.py; forwarded 4 wal.db-shm");
}

#[test]
fn python_queues_survive_random_migration() {
    let setup = Setup {
        logs_requests: true,
        ..Setup::shaken(50)
    };
    setup.run(
        "TASKS=2000 LARGEST=100000000 passes -b $(python) $data/queues.py fork \\
            pool executor max_tasks exactly_once sizes
        used_queues",
    );
}

#[test]
fn joblib_uses_the_fast_path_for_queues() {
    let setup = Setup {
        logs_requests: true,
        ..Setup::default()
    };
    setup.run(
        r#"/usr/bin/python3 -c 'import joblib' || skip python3-joblib
        for backend in loky multiprocessing; do
            before=$(queue_requests)
            BACKEND=$backend passes --workers=2 -L -h /usr/bin/python3 $data/queues.py fork joblib
            count=$(($(queue_requests) - before))
            [ $count -ge 195 -a $count -lt 400 ] || fail "$backend: $count requests for 200 tasks"
        done"#,
    );
}
