//! Remote fork and exec under random migration, at each fault point, and in large numbers.

mod inherited;

use mos::migrate::fault::POINTS;

use crate::support::fixtures::families::HOLDER;
use crate::support::fixtures::families::WORK;
use crate::support::scripts::{faulty, playground, shaken};

#[test]
fn families_do_the_same_while_they_are_moved_about() {
    shaken(&format!(
        r#"{WORK}
        sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/here 2>&1
        for round in 1 2 3; do
            mosrun sh $MOSIX_ROOT/work.sh >$MOSIX_ROOT/there 2>&1; [ $? = 7 ] || fail "its status: $(cat $MOSIX_ROOT/there)"
            diff $MOSIX_ROOT/here $MOSIX_ROOT/there || fail "it does something else"
        done
        "#
    ));
}

/// A child that was made away, and then its parent, are sent on and home.
#[test]
fn no_failed_move_of_a_member_harms_its_family() {
    for point in POINTS {
        let faults = match point.starts_with("source.") {
            true => vec![format!("mos-host/{point}")],
            false => vec![
                format!("node-3/{point}:die"),
                format!("mos-mover/{point}:die"),
            ],
        };
        // One that runs there already is lost with its host.
        for fault in faults
            .iter()
            .filter(|fault| *fault != "node-3/target.running:die")
        {
            faulty(
                fault,
                r#"
        cd $MOSIX_ROOT; mkfifo words; exec 3<>words
        mosrun -L -2 sh -c '(read word <&3; echo $word; exit 5) & echo $!; wait $!; echo $?; (exit 7)' >said 2>&1 & root=$!
        until_ok test -s said; read child <said
        for to in 3 home; do for one in $child $root; do mosmigrate --wait $one $to; done; done
        echo heard >&3; wait $root
        [ "$? $(xargs <said)" = "7 $child heard 5" ] || fail "$MOS_FAULT: $(cat said)"
        "#,
            );
        }
    }
}

#[test]
fn five_hundred_of_one_family_are_on_one_node() {
    playground(
        2,
        r#"
        said=$(mosrun -L -2 perl -e 'pipe R, W; $where = "/proc/self/whereami";
            for (1 .. 500) { fork // die and next; close W; <R>; syscall 231, syscall 2, $where, 0 }
            close W; $n{$? >> 8}++ while wait > 0; print "@{[%n]}"')
        [ "$said" = "2 500" ] || fail "$said"
        "#,
    );
}

/// The kernel would keep the port of each for a minute: on a real network, a job that makes 500 a second would use them all up, and stand still.
#[test]
fn children_and_threads_that_have_ended_keep_no_ports() {
    playground(
        2,
        r#"
needs ss
        kept() { ss -Htn state time-wait dst $(address $1) | wc -l; }
        home=$(kept 1); there=$(kept 2)
        mosrun -L -2 sh -c 'for i in $(seq 100); do (:); /bin/true; done' || fail "children"
        mosrun -L -2 $(python) -c 'import threading
for _ in range(100): one = threading.Thread(); one.start(); one.join()' || fail "threads"
        # These live until their warden has heard of them.
        mosrun -L -2 sh -c 'for i in $(seq 40); do sleep 301 & done; wait' & root=$!
        # Each has a channel, and then a connection to the warden.
        all_told() { [ $(pgrep -cP $root) = 40 -a $(ss -Htn state established dst $(address 1) | wc -l) -ge 80 ]; }
        until_ok all_told
        pkill -P $root; wait $root
        [ $(($(kept 1) - home)) -lt 20 ] && [ $(($(kept 2) - there)) -lt 20 ] || fail "$(kept 1) to home, $(kept 2) to node 2"
        "#,
    );
}

/// The parent has opened the file there, and has read ahead in it.
#[test]
fn parent_and_child_read_no_byte_twice() {
    playground(
        2,
        r#"
        cd $MOSIX_ROOT; seq 100000 119999 >numbers
        mosrun -L -2 perl -e 'open F, "numbers"; sysread F, $all, 7, length $all for 1 .. 50; $p = fork or $all = "";
            while (sysread F, $all, 7, length $all) { getppid unless ++$n % 21 } wait; print $all' | sort | cmp - numbers || fail "other lines"
        "#,
    );
}

#[test]
fn who_has_to_come_home_leaves_its_job_where_it_was_put() {
    playground(
        2,
        &format!(
            r#"{HOLDER}
        ask 'echo $(for i in $(seq 40); do ./tell & done | sort | uniq -c)' '40 2'
        echo 'exec ./tell' >bare; chmod +x bare; ask 'env PATH=/nowhere:.:$PATH bare' 2
        ask ./nothing -1; ask ./tell 2
        # A child that executes nothing, and has no such view.
        echo '$| = 1; open F, "+<viewed"; $view = syscall 9, 0, 4096, 3, 1, fileno F, 0; fork and wait and exit; syscall 11, $view, 4096;
            $where = "/proc/self/whereami"; select undef, undef, undef, 0.01 until $at = syscall 2, $where, 0; print "$at\n"' >forks
        ask 'perl forks' 2
        at_node $holder here || fail "it has left with its view"
        ask unmap 0; until_ok at_node $holder 2; ask ./tell 2
        exec 3>&-; wait $holder || fail "its status"
        "#
        ),
    );
}

#[test]
fn children_and_programs_of_any_thread_begin_where_it_is() {
    let script = concat!(
        "cd $MOSIX_ROOT; gcc -O1 -pthread -o spawns ",
        env!("CARGO_MANIFEST_DIR"),
        r#"/tests/data/guests/spawns.c && NODE=2 mosrun -L -2 ./spawns || fail "in C"
        cat >pool.py <<'END'
import concurrent.futures, subprocess
asks = ["perl", "-e", "$where = '/proc/self/whereami'; print syscall 2, $where, 0"]
print(*set(concurrent.futures.ThreadPoolExecutor(4).map(lambda _: subprocess.check_output(asks, text=True), range(20))))
END
        said=$(mosrun -L -2 $(python) pool.py); [ "$said" = 2 ] || fail "in Python: $said""#
    );
    playground(2, script);
}

#[test]
fn the_time_of_short_children_is_counted_whatever_their_parent_does_next() {
    let script = concat!(
        "cd $MOSIX_ROOT; install -m 4755 /bin/true set-user; gcc -O1 -pthread -o legacies ",
        env!("CARGO_MANIFEST_DIR"),
        "/tests/data/families/legacies.c && mosrun -L -2 ./legacies || fail their parents"
    );
    playground(2, script);
}
