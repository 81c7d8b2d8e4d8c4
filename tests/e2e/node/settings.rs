//! Options and input files mean what the manual says.

use crate::support::scripts;

#[test]
fn a_mosd_restarted_with_the_root_option_takes_guests_and_knows_its_batch_jobs() {
    scripts::playground(
        2,
        r#"
        root=$MOS_PLAYGROUND/node-2; lock=$root/etc/mosix/var/mosd.pid
        mosbatch -2 sleep 1000 </dev/null & all=$!
        until_ok sh -c 'mos at 2 mosps -V | grep "sleep 1000"'
        kill $(cat $lock); flock $lock true
        MOSIX_ROOT=/nonexistent mosd -f --root $root &>/dev/null & all="$all $!"
        until_ok sh -c 'mosctl status 2 | grep "Batch: *1 running"'
        until_ok mosrun -2 true
        [ "$(mosbatch -2 printenv MOSIX_ROOT)" = $root ] || fail "a job has another root"
        "#,
    );
}

#[test]
fn playground_nodes_share_the_cpus_without_balancing() {
    let all = mos::sys::affinity::allowed().unwrap().len();
    let share = (all / 2).max(1);
    scripts::playground(
        2,
        &format!("mosctl status | grep ' {share} processor' || fail CPUs"),
    );
}

#[test]
fn the_simulator_reads_other_encodings_or_names_them() {
    scripts::playground(
        1,
        r#"
        cd $MOSIX_ROOT
        says() { mos simulate $1 -w input 2>&1 | grep "$2" || fail "$*"; }
        job='1 10 0 1000 2 -1 -1 2 2000 -1 1 1 1 -1 1 -1 -1 -1'
        printf "$job\r\n$job\r\n" >input; says "queue --cpus 4" "2 jobs"
        printf "$job\r$job\r" >input; says queue "end in CR"
        echo $job | iconv -t UTF-16 >input; says queue UTF-16; says balance UTF-8
        printf '\xef\xbb\xbfnode 1 1 99 2\rjob 0 1 1 1\r' >input; says balance "2 nodes"
        echo node 1 1 99 10001 >input; says balance "more than 10000"
        echo node 1 70000 99 >input; says balance "at most 65535"
        "#,
    );
}
