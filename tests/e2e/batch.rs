//! Jobs of batch systems: what SLURM calls before and after them, with its environment and a mock of its command.

use crate::support::scripts::playground;
use crate::support::source;

/// `slurm NODE JOB WANTED SCRIPT` runs a script as SLURM would on that node; `began` and `ended` those of a node.
const SLURM: &str = r#"
top=$(dirname $MOSIX_ROOT); dir=$top/slurm
mkdir -p $dir/homes
cp $conf/gmpilog $conf/mprolog $conf/mepilog $dir
echo "$(address 1) 3" >$dir/world.conf
cat >$dir/slurm_mosix.conf <<END
COMMONDIR=$dir/homes
SLURMBIN=$dir/bin
GUESTS=leave
PATH=$top/bin:\$PATH
MOSIX_ROOT=$top/node-\$SLURMD_NODENAME
END
mkdir $dir/bin
cat >$dir/bin/sinfo <<END
#!/bin/sh
[ "\$*" = "-h -N -n some -o %o %b" ] || exit 1
echo "$(address 1) fast,mosix"
echo "$(address 2) mosix"
echo "192.0.2.1 fast"
END
chmod 755 $dir/bin/sinfo
slurm() { env -i SLURMD_NODENAME=$1 SLURM_JOB_ID=$2 SLURM_JOB_CONSTRAINTS="$3" SLURM_JOB_NODELIST=some $dir/$4; }
began() { slurm $1 $2 "$3" mprolog || fail "prolog of job $2 on node $1"; }
ended() { slurm $1 $2 "$3" mepilog || fail "epilog of job $2 on node $1"; }
goes() { mos at $1 mosmigrate --wait $2 $3 >/dev/null || fail "process $2 of node $1 to $3"; }
stays() { mos at $1 mosmigrate --wait $2 $3 >/dev/null && fail "process $2 of node $1 went to $3"; true; }
"#;

fn with_slurm(script: &str) {
    let conf = source("../../conf").display().to_string();
    playground(3, &format!("conf={conf}\n{SLURM}{script}"));
}

#[test]
fn a_job_has_its_homes_while_it_lasts() {
    with_slurm(
        r#"
        slurm "" 7 "[mosix*2&fast*1]" gmpilog || fail gmpilog
        slurm "" 8 "mosix-old|fast" gmpilog || fail "gmpilog of another job"
        [ "$(ls $dir/homes)" = 7 ] || fail "noted: $(ls $dir/homes)"
        began 1 7 "[mosix*2&fast*1]"; began 2 7 "[mosix*2&fast*1]"
        # One of the job, one that it has left behind, and one of a node that is no home of it.
        SLURM_JOB_ID=7 setsid mosrun sh -c 'while :; do :; done' & left=$!
        until_ok known $left
        # It must be idle: a node refuses other clusters while its own processes compute.
        mosrun sleep 1000 & own=$!; all=$own; until_ok known $own
        mos at 3 mosrun sh -c 'while :; do :; done' & other=$!
        goes 1 $own 2; goes 1 $own 3; goes 1 $left 3
        stays 3 $other 1; stays 3 $other 2
        ended 1 7 "[mosix*2&fast*1]"; ended 2 7 "[mosix*2&fast*1]"
        wait $left; [ $? = 137 ] || fail "what the job left behind was not killed"
        [ -z "$(ls $dir/homes)" ] || fail "left: $(ls $dir/homes)"
        [ ! -e $top/node-1/run/mosix-jobs ] || fail "node 1 has jobs"
        # The nodes serve others now.
        until_ok at_node $own here
        stays 1 $own 2
        goes 3 $other 1; goes 3 $other 2
        kill $other
        "#,
    );
}

#[test]
fn several_jobs_share_a_node() {
    with_slurm(
        r#"
        slurm "" 1 mosix gmpilog
        began 1 1 mosix
        # It does not ask for mos: the node is its own all the same.
        began 1 2 ""
        mos at 3 mosrun sh -c 'while :; do :; done' & other=$!
        until_ok mos at 3 mosmigrate --wait $other 2
        stays 3 $other 1
        ended 1 1 mosix
        stays 3 $other 1
        ended 1 2 ""
        goes 3 $other 1
        began 1 3 ""
        gone() { ! mosps -V | grep -q while; }
        until_ok gone
        ended 1 3 ""
        # Where guests may stay beside jobs that do not need mos.
        sed -i s/GUESTS=leave/GUESTS=stay/ $dir/slurm_mosix.conf
        began 1 4 ""
        goes 3 $other 1
        ended 1 4 ""
        kill $other
        "#,
    );
}

#[test]
fn only_jobs_that_need_mos_need_its_daemon() {
    with_slurm(
        r#"
        slurm 9 1 "" mprolog || fail "a job that does not need mos has to wait"
        slurm 9 1 mosix mprolog 2>&1 && fail "a job begins without mosd"
        slurm 9 1 mosix mepilog || fail "SLURM would take the node away"
        # A node that was turned off is turned on for jobs that need it.
        off() { [ -z "$(mossetpe -r)" ]; }
        mosctl shutdown; off || fail "node 1 is on"
        began 1 1 ""; ended 1 1 ""; off || fail "a job has turned node 1 on"
        slurm "" 2 mosix gmpilog; began 1 2 mosix; off && fail "node 1 is off"
        mosctl shutdown; ended 1 2 mosix; off || fail "the end of a job has turned node 1 on"
        "#,
    );
}

#[test]
fn a_job_of_condor_says_whether_it_wants_mos() {
    let wrapper = source("../../conf/condor_mosix").display().to_string();
    let script = format!(
        r#"
        export _CONDOR_JOB_AD=$MOSIX_ROOT/job.ad
        printf 'Cmd = "sleep"
WantMosix = true
' >$_CONDOR_JOB_AD
        {wrapper} sleep 100 & wants=$!
        until_ok known $wants
        echo 'Cmd = "sleep"' >$_CONDOR_JOB_AD
        {wrapper} sleep 100 & other=$!
        runs() {{ [ "$(cat /proc/$other/comm)" = sleep ]; }}
        until_ok runs
        known $other && fail "a job that does not want it is under mosrun"
        kill $wants $other
        "#
    );
    playground(1, &script);
}
