//! A start node that the user chose still applies after `execve`.

use crate::support::scripts;

#[test]
fn scripts_and_queues_run_on_the_start_node() {
    scripts::playground(
        2,
        r#"
        printf '#!/usr/bin/env perl\nprint syscall(2, "/proc/self/$_", 0) for qw(whereami lock)' >where; chmod +x where
        prints() { out=$(mosrun "${@:2}"); [ "$out" = $1 ] || fail "$*: $out"; }
        prints 20 -2 ./where
        prints 20 -F -2 ./where
        printf './where\n./where; true\n' >list; prints 2020 -2 -S1 list
        prints 00 -2 env mosrun -h ./where
        "#,
    );
}

#[test]
fn a_program_that_has_exited_no_longer_occupies_its_home() {
    scripts::balanced(
        &["-n", "2"],
        r#"
        for i in 1 2 3 4 5 6; do
            node=$(mosrun -b perl -e 'my $path = "/proc/self/whereami"; print syscall(2, $path, 0)')
            [ $node = 0 ] || fail "program $i ran on node $node"
        done
        "#,
    );
}

#[test]
fn pinning_outlasts_freezing_and_stopping() {
    scripts::playground(
        2,
        r#"
        cd $MOSIX_ROOT
        mosrun -L -2 sleep 1000 </dev/null &>/dev/null & pid=$!; all=$pid
        until_ok at_node $pid 2
        move $pid freeze; move $pid continue
        until_ok at_node $pid 2
        move $pid chkstop; kill -CONT $pid
        until_ok at_node $pid 2
        for what in "frozen on request" unfrozen "checkpointed and stopped"; do
            until_ok grep "process $pid (sleep) was $what" etc/mosix/var/mosd.log
        done
        "#,
    );
}
