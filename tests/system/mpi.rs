//! Open MPI and MPICH with no settings, on nodes of one CPU: ranks migrate while they communicate.

use crate::support::scripts;

fn processes_go_where_they_are_told(library: &str) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/mpi/ring.c");
    let script = format!(
        r#"
        cd $MOSIX_ROOT
        needs mpicc.{library}
        mpicc.{library} -O1 -o ring {source} || fail mpicc
        export XDG_CACHE_HOME=$PWD/cache OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
        mosrun -b sh -c 'mpirun.{library} -np 3 ./ring' & job=$!
        workers() {{ mosps | awk '/ring/ && !/mpirun/ {{print $1}}'; }}
        until_ok test -e begun; [ $(workers | wc -l) = 3 ] || fail "not all are listed"
        for place in 2 home 2; do
            for p in $(workers); do move $p $place; done
        done
        for p in $(workers); do at_node $p 2 || fail "$p came back"; done
        touch stop
        wait $job || fail "mpirun"
        [ "$(cat told)" = right ] || fail "it has told: $(cat told)"
        "#
    );
    let cpu = mos::sys::affinity::allowed().unwrap()[0];
    scripts::balanced(
        &["-n", "2", "--no-balance", "--cpus", &format!("{cpu}/{cpu}")],
        &script,
    );
}

#[test]
fn open_mpi() {
    processes_go_where_they_are_told("openmpi");
}

#[test]
fn open_mpi_ranks_stay_remote_while_they_start() {
    let source = crate::support::source("mpi/ring.c");
    let script = format!(
        r#"
        cd $MOSIX_ROOT
        needs mpicc.openmpi
        mpicc.openmpi -O1 -o ring {source:?} || fail mpicc
        export XDG_CACHE_HOME=$PWD/cache
        mosrun -b mpirun.openmpi --allow-run-as-root -np 2 mosrun -2 ./ring & job=$!
        until_ok test -e begun
        [ $(mosps | grep -c ' 2  *here .*ring') = 2 ] || fail "a rank is not remote"
        mosps | grep RETURNS && fail "a rank has returned"
        touch stop; wait $job || fail mpirun
        "#
    );
    let cpu = mos::sys::affinity::allowed().unwrap()[0];
    scripts::balanced(
        &["-n", "2", "--no-balance", "--cpus", &format!("{cpu}/{cpu}")],
        &script,
    );
}

#[test]
fn mpich() {
    processes_go_where_they_are_told("mpich");
}

#[test]
fn mpich_shared_windows_work_or_are_refused() {
    let source = crate::support::source("mpi/window.c");
    let script = format!(
        r#"
        cd $MOSIX_ROOT
        needs mpicc.mpich
        mpicc.mpich -o window {source:?} || fail mpicc
        export XDG_CACHE_HOME=$PWD/cache
        mosrun -b mpirun.mpich -np 2 ./window || fail "the window is not shared"
        mosrun -b mpirun.mpich -np 2 sh -c 'exec ./window' >said 2>&1 && fail "not refused"
        grep -q MOS_MPI=off said || fail "no advice: $(cat said)"
        "#
    );
    let cpu = mos::sys::affinity::allowed().unwrap()[0];
    scripts::balanced(
        &["-n", "2", "--no-balance", "--cpus", &format!("{cpu}/{cpu}")],
        &script,
    );
}
