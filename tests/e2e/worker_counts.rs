//! The CPU counts that programs get under `mosrun --workers`. `.ci/python` tests third-party libraries.

use crate::support::scripts;

const PRELUDE: &str = concat!(
    "data=",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/data/counts
    cd $MOSIX_ROOT
    export XDG_CACHE_HOME=$PWD/cache
    unset JULIA_CPU_THREADS PARALLEL
    node=$(getconf _NPROCESSORS_ONLN); n=$((node + 40)); python=$(python)
    gives() { want=$1; shift; got=$("$@" 2>&1); [ "$got" = "$want" ] || fail "$*: $got, not $want"; }
    "#
);

fn run(script: &str) {
    scripts::playground(1, &format!("{PRELUDE}{script}"));
}

#[test]
fn python_counts_the_cluster_but_limits_compute_threads() {
    run(r#"
        for case in same_everywhere like_builtins threads affinity unknown_library; do
            gives ok mosrun --workers=$n $python $data/cases.py $case
        done
        OMP_NUM_THREADS=$n gives ok mosrun --workers=$n $python $data/cases.py thread_variables
    "#);
}

#[test]
fn python_pools_have_the_same_size_in_any_process() {
    run("gives ok mosrun --workers=$n $python $data/cases.py child");
}

/// Runs a case of `growth.py` as on a home with one of the cluster's six CPUs.
fn grow(python: &str, case: &str) {
    run(&format!(
        r#"cpu=$($python -c 'import os; print(min(os.sched_getaffinity(0)))')
        {python}
        gives ok taskset -c $cpu mosrun --workers=6 $python $data/growth.py {case}"#
    ));
}

#[test]
fn python_pools_in_a_worker_start_their_workers_on_demand() {
    grow("", "default_sizes");
}

#[test]
fn python_pools_in_a_worker_run_all_initializers() {
    grow("", "initializers");
}

#[test]
fn python_pools_pickle_their_initargs_once_for_each_worker() {
    grow("", "pickled_once");
}

#[test]
fn python_workers_that_start_late_share_the_tracker_and_count_as_children() {
    grow("", "like_children");
}

#[test]
fn python_pools_reach_their_explicit_size_but_not_all_at_once() {
    grow("", "explicit_sizes");
}

#[test]
fn joblib_tasks_may_wait_for_each_other() {
    let python = "python=/usr/bin/python3; $python -c 'import joblib' || skip python3-joblib";
    grow(python, "joblib_pools");
}

#[test]
fn python_threads_of_a_default_pool_may_wait_for_each_other() {
    run("gives ok mosrun --workers=$n $python $data/growth.py threads");
}

#[test]
fn python_threads_that_sleep_meet_at_once_and_working_ones_stay_few() {
    run(r#"
        [ $node -le 26 ] || skip "a node with at most 26 CPUs"
        for case in beside_busy_work working_threads; do
            gives ok mosrun --workers=$((node + 6)) $python $data/growth.py $case
        done
    "#);
}

#[test]
fn python_waits_for_the_late_threads_of_a_pool() {
    run("gives ok mosrun --workers=$((node + 6)) $python $data/growth.py threads_at_exit");
}

#[test]
fn taskset_accepts_every_counted_cpu() {
    run(r#"
        for cpus in "-c $((n - 1))" "--cpu-list $((n - 2))-$((n - 1)):2" 0x10000000000; do
            gives 1 mosrun --workers=$n sh -c "taskset $cpus env -i nproc; true"
        done
        ! mosrun --workers=$n taskset -c $n true 2>/dev/null || fail "beyond the count"
    "#);
}

#[test]
fn a_wrapped_tool_inherits_what_it_does_natively() {
    run(r#"
        state='grep -hE "^(Sig[BI]|Umask|Max)" /proc/self/status /proc/self/limits | grep -v locks; ls /proc/self/fd'
        for setup in '' 'sigprocmask SIG_BLOCK, POSIX::SigSet->new(SIGUSR1); $SIG{PIPE} = $SIG{CHLD} = "IGNORE"' 'close STDIN'; do
            set -- perl -MPOSIX -e "$setup; exec @ARGV" taskset 0xffffffff bash -c "$state"
            gives "$("$@")" mosrun --workers=$n "$@"
        done
    "#);
}

#[test]
fn shell_commands_count_the_cluster() {
    run(r#"
        for command in 'getconf _NPROCESSORS_ONLN' 'grep -c ^processor /proc/cpuinfo'; do
            gives $n mosrun --workers=$n $command
            gives $n mosrun --workers=$n sh -c "$command; true"
            gives $node mosrun --workers=$n --local-counts sh -c "$command; true"
        done
        of_r='grep "^processor" /proc/cpuinfo 2>/dev/null | wc -l'
        gives 500 mosrun --workers=500 sh -c "$of_r"
        R_SESSION_TMPDIR=. gives 120 mosrun --workers=500 sh -c "$of_r"
        for command in 'getconf PAGESIZE' 'grep -c ^flags /proc/cpuinfo' 'grep -vc processor /proc/cpuinfo'; do
            gives $($command) mosrun --workers=$n sh -c "$command; true"
        done
        gives 5 mosrun --workers=7 mosrun --workers=5 printenv JULIA_CPU_THREADS
        JULIA_CPU_THREADS=3 gives 3 mosrun --workers=7 printenv JULIA_CPU_THREADS
        gives '' mosrun --workers=7 mosrun --workers --local-counts printenv JULIA_CPU_THREADS
    "#);
}

#[test]
fn gnu_parallel_counts_the_cluster() {
    run(r#"
        needs parallel
        export HOME=$PWD
        gives $n mosrun --workers=$n parallel --number-of-threads
    "#);
}

#[test]
fn jupyter_explains_why_it_cannot_install_a_kernel() {
    run(r#"
        gives 'mos jupyter: ./none: No such file or directory' mos jupyter --python ./none
        mos jupyter --name ../up 2>&1 | grep -q 'expected a letter' || fail name
        echo 'raise ImportError("missing")' >ipykernel.py
        mos jupyter 2>&1 | grep -q 'pip install ipykernel' || fail ipykernel
    "#);
}
