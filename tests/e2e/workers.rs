//! `mos nproc`, `mosrun --workers`, and the defaults of MPI launchers.

use crate::support::isolation::FixedLoad;
use crate::support::{Scratch, scripts};

const PRELUDE: &str = concat!(
    "data=",
    env!("CARGO_MANIFEST_DIR"),
    r#"/tests/data/workers
    cd $MOSIX_ROOT
    export XDG_CACHE_HOME=$PWD/cache CARGO_HOME=$PWD/cargo
    unset MAKEFLAGS GNUMAKEFLAGS CARGO_BUILD_JOBS OMP_NUM_THREADS GOMAXPROCS
    prints() { want=$1; shift; got=$("$@" 2>&1); grep -qxe "$want" <<<"$got" || fail "$*: no $want in: $got"; }
    omits() { want=$1; shift; got=$("$@") || fail "$*"; ! grep -e "$want" <<<"$got" || fail "$*"; }
    "#
);

fn run(script: &str) {
    scripts::playground(2, &format!("{PRELUDE}{script}"));
}

#[test]
fn nproc_counts_the_nodes_that_accept_guests() {
    run(r#"
        both=$(mos nproc)
        prints $both mosrun --workers nproc
        mos at 2 mosctl block
        is_half() { [ $(($(mos nproc) * 2)) = $both ]; }
        until_ok is_half
        prints $both mos at 2 mos nproc
    "#);
}

#[test]
fn a_node_without_the_cpu_features_counts_only_for_a_portable_job() {
    run(r#"
        mos at 2 sh -c 'echo popcnt >$MOSIX_ROOT/etc/mosix/hidefeatures; mossetpe'
        both=$(mos at 2 mos nproc)
        is_half() { [ $(($(mosrun --workers nproc) * 2)) = $both ]; }
        until_ok is_half
        prints $both mosrun --workers --portable nproc
        prints '.*remedy: .*--portable' mosrun --summary true
    "#);
}

#[test]
fn only_runtimes_with_a_fallback_are_denied_what_keeps_them_at_home() {
    run(r#"
        gcc -o other $data/ring.c; gcc -rdynamic -o libuv $data/ring.c
        prints 'none on node 0' mosrun ./libuv
        prints 'fd on node 0' mosrun ./other
        ./other 256 | grep -q fd || skip io_uring
        prints 'none on node 0' mosrun ./libuv 256
        prints 'none on node 2' mosrun -2 ./libuv 256
        prints 'fd on node 0' mosrun ./other 256
        prints 'fd on node 0' mosrun -2 ./other 256
        prints 'fd on node 0' mosrun ./libuv 64
    "#);
}

#[test]
fn build_tools_get_the_count_unless_they_have_one() {
    run(r#"
        prints 777 mosrun --workers=777 sh -c 'echo $(nproc)'
        prints 777 mosrun --workers=777 mosrun --workers nproc
        prints 777 mosrun --workers=777 -2 sh -c nproc
        OMP_NUM_THREADS=1 MOS_QUEUE_THREADS=1 prints 777 mosrun --workers=777 nproc
        OMP_NUM_THREADS=3 prints 3 mosrun --workers=777 nproc
        echo nproc >commands; prints 777 mosrun --workers=777 -S1 commands
        prints $(nproc) mosrun -b sh -c nproc
        # A remote shell, whose programs would start on its node.
        prints '777 777' mosrun --workers=777 mosrun -L -2 sh -c 'echo $(nproc; nproc)'
        MOS_DISABLE=exec-in-place prints 777 mosrun --workers=777 mosrun -L -2 sh -c \
            'for i in 1 2 3 4 5 6 7 8; do nproc; done | sort -u | xargs'
        prints 5 mosrun --workers=7 mosrun --workers=5 printenv CARGO_BUILD_JOBS
        CARGO_BUILD_JOBS=3 prints 3 mosrun --workers=7 printenv CARGO_BUILD_JOBS
        MAKEFLAGS=-j1 omits CMAKE_BUILD mosrun --workers=7 env
        mkdir .cargo; printf '[build]\r\njobs = 1\r\n' >.cargo/config.toml
        omits CARGO_BUILD_JOBS mosrun --workers=7 env
        GOFLAGS=-p=2 prints '-p=5 -p=2' mosrun --workers=7 mosrun --workers=5 printenv GOFLAGS
        echo GOFLAGS=-mod=mod >goenv
        GOFLAGS= GOENV=goenv prints '-p=7 -mod=mod' mosrun --workers=7 printenv GOFLAGS
        gcc -o ninja $data/tool.c
        prints './ninja -j7 all' mosrun --workers=7 ./ninja all
        prints 'name -j7 -j2' mosrun --workers=7 bash -c 'exec -a name ./ninja -j2'
        for count in 0 -1 x ''; do prints '.*expected a positive.*' mosrun --workers=$count true; done
        prints '.*cannot be used with.*' mosrun --workers -E true
        needs make
        printf 'all:\n\t@echo $(filter -j%%,$(MAKEFLAGS))\n' >Makefile
        prints -j7 mosrun --workers=7 make
        prints -j3 mosrun --workers=7 make -j3
        MAKEFLAGS=-j3 prints -j3 mosrun --workers=7 make
    "#);
}

#[test]
fn python_process_pools_grow_and_thread_pools_do_not() {
    run(r#"
        mkdir site; echo 'print("own site")' >site/sitecustomize.py
        PYTHONPATH=site mosrun --workers=5 --local-counts python3 $data/pools.py >sizes || fail python
        prints '5 5 5' cat sizes
        prints 'own site' cat sizes
        prints "$(python3 $data/pools.py | tail -1)" cat sizes
    "#);
}

#[test]
fn the_hook_reads_modules_and_their_data_as_python_does() {
    run(r#"
        head -c 1000000 /dev/urandom >large; touch empty
        cat >load.py <<'END'
import pathlib, sys, zlib
for path in "large", pathlib.Path("empty"), "missing", ".", "a\0", None:
    try: print(zlib.crc32(__loader__.get_data(path)))
    except Exception as error: print(repr(error), getattr(error, "filename", None))
print(__loader__.get_data.__module__, file=sys.stderr)
END
        python3 load.py >expected 2>/dev/null; mosrun --workers python3 load.py >actual 2>owner
        diff expected actual && grep -qx sitecustomize owner || fail "$(cat owner)"
    "#);
}

#[test]
fn every_python_process_gets_the_same_count() {
    run("prints '{77}' mosrun --workers=77 python3 $data/counts.py");
}

#[test]
fn joblib_has_one_count_and_obeys_its_own_limit() {
    run(r#"
        /usr/bin/python3 -c 'import joblib' || skip python3-joblib
        prints '{77}' mosrun --workers=77 /usr/bin/python3 $data/counts.py joblib
        LOKY_MAX_CPU_COUNT=3 prints 3 mosrun --workers=77 /usr/bin/python3 -c \
            'import joblib; print(joblib.effective_n_jobs(-1))'
    "#);
}

#[test]
fn mpi_uses_tcp_if_it_exceeds_home_and_the_user_has_not_chosen() {
    run(r#"
        mkdir -p mpi/bin mpi/etc .openmpi
        gcc -o mpi/bin/mpirun $data/tool.c; cp mpi/bin/mpirun mpi/bin/mpiexec.hydra; touch mpi/bin/ompi_info
        echo 'btl = ^own' >mpi/etc/openmpi-mca-params.conf
        export HOME=$PWD; fits=$(($(mos nproc) / 2))
        open="mpi/bin/mpirun -np $((fits + 1))" hydra="mpi/bin/mpiexec.hydra -n $((fits + 1))"
        prints 'OMPI_MCA_btl=^own,vader.*' mosrun -b $open true
        prints 'OMPI_MCA_btl=^own,vader.*' mosrun -b sh -c "$open true"
        omits _MCA_ mosrun -b mpi/bin/mpirun -np $fits true -n 9999
        omits _MCA_ mosrun $open true
        prints '.*mpirun -n 777 true' mosrun --workers=777 sh -c 'mpi/bin/mpirun true'
        for own in '-np 1 true' '--map-by ppr:1:core true' 'true : true' --version; do
            prints "mpi/bin/mpirun $own" mosrun --workers=777 mpi/bin/mpirun $own
        done
        omits _MCA_ mosrun -b -L sh -c "$open true"
        omits _MCA_ mosrun -b $open --hostfile hosts true
        MOS_MPI=off omits _MCA_ mosrun -b $open true
        omits _MCA_btl mosrun -b $open --mca btl self,vader true
        OMPI_MCA_btl=self,vader prints OMPI_MCA_btl=self,vader mosrun -b $open true
        echo '--mca btl_tcp_if_exclude eth0' >tune
        omits if_include mosrun -b $open --tune tune true
        printf '\357\273\277btl = self,vader\r\n' >.openmpi/mca-params.conf
        omits _MCA_btl mosrun -b $open true
        prints MPIR_CVAR_NOLOCAL=1 mosrun -b $hydra true
        omits NOLOCAL mosrun -b $hydra -genv UCX_TLS sm true
        MPIR_CVAR_NOLOCAL=0 omits UCX_TLS mosrun -b $hydra true
    "#);
}

/// Three nodes of one CPU, with these megabytes of memory. Only home balances.
fn run_balanced(memory: &str, script: &str) {
    let options = ["-n", "3", "--cpus", "0", "--memory", memory];
    // A failure shows why a worker has returned home.
    let scratch = Scratch::new("balanced");
    let log = scratch.path().join("log");
    let load = FixedLoad::overloaded();
    let variables = [
        load.variable(),
        scripts::PLACEMENT_TIMEOUT,
        (
            "MOS_LOG",
            "info,mos::guest::task::migration=debug,mos::home::warden::lifecycle=debug",
        ),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let ready = "export MOS_PROGRAMS=; mosrun --portable true
        trap '[ $? = 0 ] || tail -n 20 $MOS_LOG_FILE etc/mosix/var/mosd.log' EXIT
        mos at 2 mosctl stay; mos at 3 mosctl stay";
    scripts::with_all(&variables, &options, &format!("{PRELUDE}{ready}\n{script}"));
}

#[test]
fn an_obstacle_or_a_lock_is_found_among_the_many_fds_of_a_worker() {
    run_balanced(
        "4000",
        r#"
        export MOS_LOG=info,mos::home::warden::server::requests=trace
        job() { : >$MOS_LOG_FILE; mosrun --workers --survive $(python) $data/many_fds.py $1; }
        askers() { grep -o 'process [0-9]* asks: IsUnlocked' $MOS_LOG_FILE | sort -u | wc -l; }
        prints 'nodes 0 0 2 2 3 3' job plain
        prints 0 askers
        for case in lock lease; do prints 'nodes 0 0 2 2 3 3' job $case; prints 4 askers; done
        prints 'nodes 0 0 0 0 0 0' job mapped
        "#,
    );
}

#[test]
fn workers_are_spread_evenly_before_their_first_task() {
    for method in ["fork", "spawn", "forkserver"] {
        let want = "nodes 0 0 2 2 3 3 migrations 1 parent 0";
        let job = format!("mosrun --workers $(python) $data/placed.py {method} 6 0");
        run_balanced("4000", &format!("prints '{want}' {job}"));
    }
}

#[test]
fn workers_are_spread_evenly_after_a_slow_start_of_the_interpreter() {
    run_balanced(
        "4000",
        r#"
        echo 'import multiprocessing.spawn, time
while time.process_time() < 0.25: pass' >$MOSIX_ROOT/usercustomize.py
        export PYTHONPATH=$MOSIX_ROOT
        prints 'nodes 0 2 3 migrations 1 parent 0' mosrun --workers $(python) $data/placed.py spawn 3 0
    "#,
    );
}

#[test]
fn pythons_resource_tracker_starts_on_a_small_home_although_no_pool_exists_yet() {
    run_balanced(
        "500,4000,4000",
        "prints 'node 0' mosrun --workers $(python) $data/late_tracker.py",
    );
}

#[test]
fn workers_allocate_only_where_their_memory_fits() {
    run_balanced(
        "100,4000,4000",
        r#"
        prints 2 mosrun --workers -m100 nproc
        mosrun --workers -m100 $(python) $data/placed.py fork 4 100 >out || fail python
        prints 'nodes 2 2 3 3 .*' cat out
        [ $(tail -1 out) -lt 100 ] || fail "home held $(tail -1 out) MB"
    "#,
    );
}

/// They use no CPU time, so nothing else would place them.
#[test]
fn instances_of_an_unknown_program_are_taken_for_workers() {
    run_balanced(
        "4000",
        r#"
        yes 1000 | head -6 | mosrun --workers xargs -P6 -n1 sleep 2>/dev/null & parent=$!
        has_two() { [ $(mosps | grep -c " $1 *here .*sleep") = 2 ]; }
        until_ok has_two 2; until_ok has_two 3
        pkill -P $parent
    "#,
    );
}

#[test]
fn the_hook_lets_a_pool_sleep_while_a_result_is_unread() {
    run(
        "prints ok timeout 90 mosrun --workers=3 -L -h ${PYTHON:-python3} $data/hook.py unread_result",
    );
}

#[test]
fn the_hook_never_breaks_an_import() {
    run(r#"
        for case in no_poll changed_module wrapped_finders; do
            prints ok mosrun --workers=3 ${PYTHON:-python3} $data/hook.py $case
        done
    "#);
}
