//! Programs of Open MPI and MPICH as Debian has them, where they are installed: their processes are moved while they talk to each other. With the
//! settings of `mosrun(1)`, they share no memory.

use crate::support::scripts;

fn processes_go_where_they_are_told(library: &str, settings: &str) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/mpi/ring.c");
    let script = format!(
        r#"
        cd $MOSIX_ROOT
        needs mpicc.{library}
        mpicc.{library} -O1 -o ring {source} || fail mpicc
        export {settings}
        mosrun mpirun.{library} -np 3 ./ring & job=$!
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
    scripts::playground(2, &script);
}

#[test]
fn open_mpi() {
    let settings = "PMIX_MCA_gds=hash OMPI_MCA_btl=self,tcp OMPI_MCA_btl_tcp_if_include=lo \
        OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_rmaps_base_oversubscribe=1";
    processes_go_where_they_are_told("openmpi", settings);
}

#[test]
fn mpich() {
    let settings = "MPIR_CVAR_NOLOCAL=1 UCX_TLS=self,tcp UCX_NET_DEVICES=lo";
    processes_go_where_they_are_told("mpich", settings);
}
