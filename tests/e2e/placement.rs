//! What mosd measures of threads and memory, and where it sends processes for them.

use crate::support::scripts;

/// `resize N CPUS` restarts a node's mosd with that many CPUs. The other node must have one.
const PRELUDE: &str = concat!(
    "data=",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/data/placement
    cd $MOSIX_ROOT
    export XDG_CACHE_HOME=$PWD/cache
    status() { mosctl status $1 --json | python3 -c "import json, sys; s = json.load(sys.stdin)['status']; assert $2"; }
    resize() {
        local file=$(mos at $1 sh -c 'echo $MOSIX_ROOT')/etc/mosix/var/mosd.pid total=$((1 + $2))
        kill -INT $(cat $file); until_ok flock -n $file true
        mos at $1 mosd --cpus $2 --no-balance || fail mosd
        until_ok sh -c "[ \$(mos nproc) = $total ]"
    }
    "#
);

#[test]
fn a_guest_counts_as_the_cpus_that_its_threads_want() {
    let script = r#"
        gcc -pthread -o threads $data/threads.c || fail gcc
        resize 2 4
        mosrun -L -2 ./threads & all=$!
        until_ok status 2 "1.8 < s['load'] * s['cpus'] * s['speed'] / 10000 < 2.2"
    "#;
    let options = ["-n", "2", "--cpus", "0", "--no-balance"];
    scripts::balanced(&options, &format!("{PRELUDE}{script}"));
}

#[test]
fn a_pool_weighs_its_count_also_for_a_restarted_mosd() {
    let script = r#"
        gcc -pthread -o threads $data/threads.c || fail gcc
        resize 1 6
        mosrun --workers=3 $(python) -c 'import multiprocessing, os
multiprocessing.get_context("fork").Pool(1).apply(os.system, ["./threads more & echo $! >tool; wait"])' &>/dev/null &
        weighs_three() { status 1 "2.9 < s['load'] * s['cpus'] * s['speed'] / 10000 < 3.1"; }
        until_ok weighs_three
        resize 1 5
        until_ok weighs_three
        all=$(cat tool)
    "#;
    let options = ["-n", "2", "--cpus", "0", "--no-balance"];
    scripts::placing(&options, &format!("{PRELUDE}{script}"));
}

#[test]
fn workers_keep_a_thread_count_that_fits_the_servers() {
    let script = r#"
        resize 2 4
        job() { got=$(OMP_NUM_THREADS=4 taskset -c 0 mosrun --workers=8 "$@" 2>&1); }
        job $(python) $data/thread_counts.py; [ "$got" = ok ] || fail "$got"
        /usr/bin/python3 -c 'import joblib' || skip python3-joblib
        job /usr/bin/python3 -c 'import ctypes, joblib
threads = lambda: ctypes.CDLL("libgomp.so.1").omp_get_max_threads()
print(joblib.Parallel(2)([joblib.delayed(threads)()]))'
        [ "$got" = "[4]" ] || fail "$got"
    "#;
    let options = ["-n", "2", "--cpus", "0", "--no-balance"];
    scripts::balanced(&options, &format!("{PRELUDE}{script}"));
}
