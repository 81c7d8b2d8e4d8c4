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
fn python_counts_the_cluster_except_for_threads_and_masks() {
    run(r#"
        for case in same_everywhere like_builtins threads affinity unknown_library; do
            gives ok mosrun --workers=$n $python $data/cases.py $case
        done
    "#);
}

#[test]
fn python_pools_are_large_in_a_child_but_not_in_a_worker() {
    run(r#"
        gives ok mosrun --workers=$n $python $data/cases.py child
        gives ok mosrun --workers=$n $python $data/cases.py nested
        size='import concurrent.futures as it; print(it.ProcessPoolExecutor()._max_workers)'
        job="env PARALLEL_PID=7 PARALLEL_JOBSLOT=2"
        gives $($python -c "$size") mosrun --workers=$n $job $python -c "$size"
        gives $n $job mosrun --workers=$n $python -c "$size"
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
