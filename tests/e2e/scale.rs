//! Jobs with more remote processes than the fd limits allow.

use crate::support::scripts;

/// `job N` forks processes that print their soft fd limit once fd 9 is unlocked.
const JOB: &str = r#"
    needs flock
    cd "$MOS_PLAYGROUND"
    echo 'for _ in $(seq $1); do flock -s gate sh -c "ulimit -Sn" & done; wait' >job
    exec 9>gate; flock 9
    started() { [ "$(pgrep -cP $job flock)" = $1 ]; }
    ends_with() {
        flock -u 9; wait $job || fail "status $?: $(cat errors)"
        [ "$(uniq -c results | xargs)" = "$1" ] || fail "$(cat results errors)"
    }
"#;

#[test]
fn the_soft_limit_applies_only_to_the_program() {
    let script = r#"
        (ulimit -Sn 32; exec mosrun bash job 10 9>&- >results 2>errors) & job=$!
        until_ok started 10
        for pid in $(pgrep -P $job flock); do move $pid 2; done
        ends_with "10 32"
    "#;
    scripts::playground(2, &format!("{JOB}{script}"));
}

#[test]
fn past_the_hard_limit_processes_stay_at_home() {
    let script = r#"
        (ulimit -n 64; exec mosrun bash job 10 9>&- >results 2>errors) & job=$!
        until_ok started 10
        for pid in $(pgrep -P $job flock); do mosmigrate --wait $pid 2; done >said 2>&1
        grep -q 'has moved' said && [ $(grep -c 'ulimit -Hn' said) -gt 1 ] || fail "$(cat said)"
        ends_with "10 64"
        [ $(grep -c 'run at home' errors) = 1 ] || fail "$(cat errors)"
    "#;
    scripts::playground(2, &format!("{JOB}{script}"));
}

#[test]
fn past_the_hard_limit_remote_children_return_home() {
    let script = r#"
        echo 'for _ in $(seq 40); do (read <>fifo) & done; flock -s gate true' >job
        echo 'kill $(jobs -p) && wait && ulimit -n' >>job
        mkfifo fifo
        (ulimit -n 128; exec mosrun -2 bash -c ". ./job" 9>&- >results 2>errors) & job=$!
        until_ok started 1
        few_guests() { [ $(mosps | grep -c ' 2  *here ') -le 26 ]; }
        until_ok grep "run at home" errors
        until_ok few_guests
        ends_with "1 128"
        [ $(grep -c 'run at home' errors) = 1 ] || fail "$(cat errors)"
    "#;
    scripts::playground(2, &format!("{JOB}{script}"));
}

#[test]
fn a_node_that_is_short_of_fds_refuses_guests() {
    let script = r#"
        needs prlimit
        mosd=$(pgrep -P $PPID | while read p; do grep -qsz 'MOSIX_ROOT=.*node-2$' /proc/$p/environ && echo $p; done)
        prlimit -p $mosd --nofile=48
        mosrun bash job 25 9>&- >results 2>errors & job=$!
        until_ok started 25
        set -- $(pgrep -P $job flock)
        for pid in ${@:2}; do move $pid 2; done
        refused $1 2 'limit of 48 open files'
        move $2 1
        ends_with "25 $(ulimit -Sn)"
    "#;
    scripts::playground(2, &format!("{JOB}{script}"));
}

#[test]
fn the_guests_of_ordinary_users_are_counted_and_expelled() {
    let script = r#"
        needs setpriv; chmod 711 $MOS_PLAYGROUND; cd /
        setpriv --reuid 4711 --regid 4711 --clear-groups mosrun sleep 300 & guest=$!; all=$guest
        is_here() { mosps -A | grep "^ *$guest .* here  *here "; }
        until_ok is_here; move $guest 2
        mos at 2 mosctl expel
        until_ok is_here
    "#;
    scripts::as_root(2, script);
}
