//! Hundreds of programs that start at the same instant.

use crate::support::scripts;

/// In a cluster of two, `./work` is known to compute, and says where it ends; `spread N` wants so many of those in `where`, an eighth at each node at least:
/// a node gets more as it ends them, and without optimization a start elsewhere takes longer than their work.
fn burst(script: &str) {
    burst_in(scripts::balanced, script);
}

fn burst_in(playground: fn(&[&str], &str), script: &str) {
    let prelude = r#"
        cd $MOSIX_ROOT
        cat >work.c <<'END'
#include <fcntl.h>
#include <stdio.h>
#include <time.h>
int main(void) {
    /* By the clock: on a fast processor a fixed count would be too short to be placed. */
    for (clock_t begun = clock(); clock() - begun < CLOCKS_PER_SEC / 20;)
        for (volatile long left = 2e6; left > 0; left--) {}
    printf("%d\n", open("/proc/self/whereami", 0));
}
END
        cc -o work work.c; echo "0.05 $PWD/./work" >$MOS_PROGRAMS
        spread() {
            [ $(wc -l <where) = $1 ] && [ $(grep -cx 0 where) -ge $(($1 / 8)) ] && [ $(grep -cx 2 where) -ge $(($1 / 8)) ] || fail "$(sort where | uniq -c)"
        }
    "#;
    playground(&["-n", "2"], &format!("{prelude}{script}"));
}

#[test]
fn those_of_one_shell_are_spread_evenly() {
    burst(
        r#"
        mosrun -b sh -c 'for i in $(seq 300); do ./work & done; wait' >where
        spread 300
        "#,
    );
}

#[test]
fn so_are_those_that_were_never_seen() {
    burst(
        r#"
        rm $MOS_PROGRAMS
        mosrun -b sh -c 'for i in $(seq 300); do ./work & done; wait' >where
        spread 300
        "#,
    );
}

#[test]
fn those_with_a_mosrun_each_are_spread_evenly() {
    burst(
        r#"
        # The nodes share CPUs, which autogroup divides by session (sched(7)). Each guest has its own
        # session. In a common one, the programs at home would starve and rightly be migrated.
        for i in $(seq 120); do setsid -w mosrun -b ./work & done >where; wait
        spread 120
        "#,
    );
}

#[test]
fn a_burst_right_after_the_start_uses_a_node_that_is_late_to_answer() {
    burst_in(
        scripts::placing,
        r#"
        mosd=$(cat $(mos at 2 sh -c 'echo $MOSIX_ROOT')/etc/mosix/var/mosd.pid); kill -STOP $mosd
        for i in $(seq 120); do setsid -w mosrun -b ./work & done >where
        until_ok test -s where; kill -CONT $mosd; wait
        spread 120
        "#,
    );
}

#[test]
fn those_that_wait_for_their_turn_start_when_mosd_says_nothing() {
    burst(
        r#"
        mkfifo begins; mosd=$(cat etc/mosix/var/mosd.pid)
        mosrun -b sh -c 'read _ <begins; for i in $(seq 40); do ./work & done; wait' >where & tree=$!
        exec 3>begins; kill -STOP $mosd; exec 3>&-
        wait $tree; kill -CONT $mosd
        [ $(wc -l <where) = 40 ] || fail "$(sort where | uniq -c)"
        "#,
    );
}
