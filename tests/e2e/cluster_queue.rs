//! The cluster-wide queue: `mosrun -q`, mosq and job IDs.

use mos::sys::{affinity, unix};

use crate::support::fixtures::queued::{Queued, scenario};
use crate::support::isolation::isolate;
use crate::support::scripts;

/// `submit NODE ARG...` queues a job and sets `$job`; `is PID PRI` checks column 5 of its line.
const PRELUDE: &str = r#"
conf=$MOSIX_ROOT/etc/mosix/queue.conf
listed() { mosq listall | grep -q "^$1 "; }
submit() { mos at $1 mosrun -q "${@:2}" & job=$!; until_ok listed $job; }
is() { [ "$(mosq listall | awk -v pid=$1 '$1 == pid { print $5 }')" = $2 ]; }
same() { [ "$(echo $1)" = "$2" ] || fail "got '$1', expected '$2'"; }
status() { wait $1; same $? $2; }
says() { "${@:2}" 2>&1 | grep -q "$1"; }
"#;

/// Runs a script on two nodes with one CPU and 1000 MB each.
fn on_two_nodes(script: &str) {
    let cpus = affinity::allowed().unwrap();
    let cpus = format!("{}/{}", cpus[0], cpus[cpus.len() - 1]);
    let options = [
        "-n",
        "2",
        "--no-balance",
        "--cpus",
        &cpus,
        "--memory",
        "1000",
    ];
    scripts::balanced(&options, &format!("{PRELUDE}{script}"));
}

#[test]
fn jobs_wait_for_resources_and_start_in_order() {
    on_two_nodes(
        r#"
        same "$(mosq listall)" ""
        submit 1 -h -J1 sleep 1000; until_ok is $job RUN
        submit 1 -J2 sleep 1000; remote=$job; until_ok at_node $remote 2
        submit 2 -q60 sh -c 'echo c >>order'; c=$job
        submit 1 sh -c 'echo b >>order; exit 7'; b=$job
        submit 2 sh -c 'echo a >>order'; a=$job
        submit 1 -J3 -m2000 true $'\n\e[2J'; huge=$job
        same "$(mosq | cut -d' ' -f1)" "$b $a $huge $c"
        says "free CPUs" mosq why $a 2 && says TooLarge mosq --ron -J3 || fail reasons
        says "$huge .* 3 queued" mosps -J3 || fail "mosps -J"
        mosq cngpri 70 -J3 && is $huge 70 || fail cngpri
        mos at 2 mosq abort $huge 1; status $huge 127
        echo piped | mosrun -q cat >out & until_ok listed $!
        mosq run $!; status $! 0; same "$(cat out)" piped
        mos at 2 mosq advance $a
        echo max-running 2 >$conf
        mosmigrate --wait -j2 home && at_node $remote here || fail "mosmigrate -j"
        moskillall -9 -J2; status $remote 137
        mos at 2 mosq wait; same "$(cat order)" "a b c"; status $b 7
        mosq abort -J1 || fail "the other job ID was signaled"
        mosq wait; same "$(mosq listall)" ""
        "#,
    );
}

#[test]
fn nested_jobs_command_files_and_restarts_are_queued() {
    on_two_nodes(
        r#"
        printf '%s\n' '' 10 m 0 q q | mosconf >/dev/null
        echo 'mosrun -q echo nested $MOS_JOB_ID; mosq wait' >lines
        echo 'exec mosrun -q echo replaced' >>lines
        mosrun -q -J5 -S1 lines >out &
        until_ok says "limit on running" mosq why -J5
        printf '\xef\xbb\xbfmax-running 1\r\nnonsense' >$conf
        says "queue.conf:2" mosq || fail "no warning"
        printf '\xef\xbb\xbfmax-running 1\r\n' >$conf
        mosq wait -J5; same "$(cat out)" "nested 5 replaced"

        echo max-running 0 >$conf
        mosrun -J6 --tree -C saved sleep 1000 </dev/null &>/dev/null & saved=$!
        until_ok grep -qx sleep /proc/$saved/comm; until_ok known $saved
        mosmigrate --wait $saved chkexit || fail checkpoint; wait $saved
        submit 1 -J7 -2 -R saved.1; is $job 50 || fail "the restart did not wait"
        rm $conf; until_ok says " 2  *here .* 7 .*sleep" mosps -J7
        moskillall -9 -J7; mosq wait
        "#,
    );
}

#[test]
fn batch_jobs_and_node_lists_are_queued() {
    on_two_nodes(
        r#"
        exec </dev/null; node='echo ${MOSIX_ROOT##*-}'
        until_ok mosbatch -j2 true
        echo accept no >$MOSIX_ROOT/etc/mosix/batch.conf; mossetpe
        until_ok says "no node in" mosbatch -j1 true
        nohup mosbatch -q -b -J7 -m100 sh -c "$node \$\$; exec sleep 1000" >first & first=$!
        until_ok test -s first; read at remote <first; same $at 2
        submit 1 -E -b sh -c "$node >second; mosrun -q -h echo nested >>second"; second=$job
        submit 1 -j2 perl -e 'exit syscall(2, $_ = "/proc/self/whereami", 0)'; third=$job
        is $first RUN && is $second 50 && is $third 50 || fail "$(mosq listall)"
        moskillall -9 -J7; status $first 137; until_ok test ! -e /proc/$remote/cwd
        status $second 0; same "$(cat second)" "2 nested"; status $third 2

        # A listed node is waited for until it accepts the job, which must not wait for itself.
        submit 1 -E -j1 -J8 mosq wait -J8; says NoNode mosq --ron -J8 || fail "$(mosq why)"
        printf 'accept yes\nroot yes' >$MOSIX_ROOT/etc/mosix/batch.conf; mossetpe; status $job 0
        mosbatch -1 -J8 mosq wait || fail "mosq wait in a batch job"

        mosrun -E -J9 sh -c 'sleep 1000 & echo $!; wait' >child & job=$!
        until_ok test -s child; moskillall -9 -J9; wait $job; until_ok test ! -e /proc/$(cat child)/cwd
        "#,
    );
}

#[test]
fn users_control_only_their_own_jobs() {
    let script = r#"
        needs setpriv; chmod 711 $MOSIX_ROOT/..
        user() { setpriv --reuid 4711 --regid 4711 --clear-groups "$@"; }
        echo max-running 0 >$conf
        submit 1 -J1 true
        says "permission denied" user mosq abort $job || fail abort
        says "permission denied" user mosrun -q0 true || fail priority
        user moskillall -J1; user mosq wait
        printf 'privileged 4711\nurgent 1\n' >>$conf
        user mosrun -q0 true || fail urgent
        is $job 50 || fail "the job is gone"
        kill $job; status $job 143
        "#;
    scripts::as_root(1, &format!("{PRELUDE}{script}"));
}

#[test]
fn a_restarted_manager_keeps_order_and_reservations() {
    isolate!();
    let mut queued = Queued::start(2, 64);
    queued.set_limit(1);
    let running = queued.submit(1, &["-h"], "exec sleep 1000");
    let mut expected = queued.started(1);
    for home in [2, 1, 2] {
        expected.push(queued.submit(home, &["-h"], ""));
        assert_eq!(queued.order(1, expected.len()), expected);
    }
    let retard = queued
        .cluster
        .tool(2, &["mosq", "retard", &expected[1].to_string()]);
    assert!(retard.status.success());
    expected.swap(1, 2);
    queued.restart(1);
    assert_eq!(queued.order(2, 4), expected);
    assert_eq!(queued.started(1), [running]);
    unix::kill(running, unix::SIGKILL).unwrap();
    assert_eq!(queued.failures(), [running]);
    assert_eq!(queued.started(4), expected);
}

#[test]
fn finished_and_aborted_jobs_leave_a_record() {
    scenario("history");
}
