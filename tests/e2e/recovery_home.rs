//! The home node's part in a recovery: the stub, the mover and the warden.

use crate::support::scripts::{faulty, playground};
use crate::support::source;

/// `hosts` and `warden` print pids. `catches` sends `$p` a signal, and waits until a deputy has it.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
hosts() { pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID); }
warden() { pgrep -f '^mos-warden' -P $(pgrep -d, -f '^mos-warden' -P $(pgrep -d, -P $PPID)); }
node_dies() { kill -9 $(hosts); }
build() { gcc -pthread -o $1 $data/$1.c || fail gcc; }
catches() { kill -RTMIN $p; until_ok grep '^ShdPnd:.0*$' /proc/$p/status; }
"#;

fn script(text: &str) -> String {
    format!("data={:?}{PRELUDE}{text}", source("recovery"))
}

#[test]
fn a_signal_survives_the_new_thread_that_caught_it() {
    let text = r#"
        build count_signals
        for case in "-l 3" "-L here"; do
            set -- $case; rm -rf ready stop
            mosrun --survive $1 -2 ./count_signals thread >out & p=$!
            until_ok test -e ready; until_ok at_node $p 2; catches
            node_dies; until_ok at_node $p $2; touch stop
            wait $p && [ "$(cat out)" = 1 ] || fail "$case: handled $(cat out) times"
        done
        "#;
    playground(3, &script(text));
}

/// The first mover works at home, and the second one there or for the third node.
#[test]
fn a_killed_mover_does_not_duplicate_signals() {
    let text = r#"
        build count_signals
        has_stopped() { mover=$(pgrep -r T -f '^mos-mover' -P $(warden | paste -sd,)) && [ $mover != "$killed" ]; }
        has_resumed() { has_stopped && kill -CONT $mover; at_node $p $1; }
        for case in "noblock 3" "noblock 3 thread" "block here" "block here thread"; do
            set -- $case; rm -rf ready stop; mos at 2 mosctl noblock; mos at 3 mosctl $1
            mosrun --survive -L -2 ./count_signals $3 >out & p=$!
            until_ok test -e ready; until_ok at_node $p 2; catches; catches
            mos at 2 mosctl block; node_dies
            until_ok has_stopped; killed=$mover; kill -9 $mover
            until_ok has_resumed $2; touch stop
            wait $p && [ "$(cat out)" = 2 ] || fail "$case: 2 were sent, $(cat out) handled"
        done
        "#;
    faulty("mos-mover/target.prepared:stop", &script(text));
}

#[test]
fn a_failed_departure_does_not_shorten_a_write() {
    let text = r#"
        build long_write; mkfifo pipe; ./long_write >native
        for vector in "" vector; do
            mosrun --survive -h ./long_write $vector >pipe & p=$!
            exec 3<pipe; until_ok grep -E '^(1|20) 0x1 ' /proc/$p/syscall
            until_ok grep '^Name:.long_write' /proc/$p/status
            mosmigrate --wait $p 2; until_ok at_node $p here
            cat <&3 >out; exec 3<&-
            wait $p && cmp native out || fail "$vector: it wrote $(wc -c <out) bytes"
        done
        "#;
    for fault in ["mos-host/target.start:die", "source.stub"] {
        faulty(fault, &script(text));
    }
}

/// With its previous channel still open, the mover would wait for ever.
#[test]
fn a_host_may_die_before_it_has_released_the_mover() {
    let text = r#"
        cat >job <<'END'
sub fds { join " ", glob "/proc/$$/fd/*" }
$before = fds;
syscall 2, $path = "/proc/self/migrate", 0101, 2;
print fds eq $before ? "same" : fds;
END
        found=$(timeout 120 mosrun perl job) && [ "$found" = same ] || fail "status $?: $found"
        "#;
    faulty("mos-host/target.owned:die", &script(text));
}

#[test]
fn a_process_without_free_fds_is_recovered() {
    let text = r#"
        [ $(ulimit -Hn) -ge 256 ] || skip "a hard limit of 256 fds"
        for case in "-l 3" "-L here"; do
            set -- $case; rm -rf ready stop
            (ulimit -Sn 64; exec mosrun --survive $1 -2 $(python) -S $data/use_all_fds.py >out) & p=$!
            until_ok test -e ready; until_ok at_node $p 2; node_dies
            has_settled() { at_node $p $1 || ! kill -0 $p; }
            until_ok has_settled $2; touch stop
            wait $p && [ "$(cat out)" = 64 ] || fail "$case: status $?, limit $(cat out)"
        done
        "#;
    playground(3, &script(text));
}

#[test]
fn a_loss_at_the_hard_fd_limit_says_why() {
    let text = r#"
        needs prlimit; [ $(ulimit -Hn) -ge 256 ] || skip "a hard limit of 256 fds"
        (ulimit -Sn 64; exec mosrun --survive -2 $(python) -S $data/use_all_fds.py 2>errors) & p=$!
        until_ok test -e ready; until_ok at_node $p 2; prlimit --pid $p --nofile=64:64; node_dies; wait $p
        [ $? = 137 ] && [ $(grep -c "cannot be recovered.*ulimit" errors) = 1 ] || fail "$(cat errors)"
        "#;
    playground(2, &script(text));
}

#[test]
fn a_new_file_size_limit_ends_only_the_protection() {
    let text = r#"
        needs prlimit; mkfifo in; exec 3<>in
        mosrun --workers -h mosrun -L -2 perl -pe '$| = 1; exit if /end/' <in >out 2>errors & p=$!
        echo 1 >&3; until_ok grep 1 out
        is_protected() { at_node $p 2 && ! mosps -w | grep unprotected; }
        until_ok is_protected; prlimit --pid $p --fsize=10000000000
        has_answered() { grep $1 out || ! kill -0 $p; }
        for line in 2 3; do echo $line >&3; until_ok has_answered $line; done
        at_node $p 2 && mosps -w | grep -q unprotected || fail "$(mosps -w; cat errors)"
        echo end >&3; wait $p || fail "status $?: $(cat errors)"
        "#;
    playground(2, &script(text));
}

/// The warden is stopped first, so that it cannot notice the loss. Its successor does not know which
/// node has failed.
#[test]
fn a_new_warden_recovers_a_blocked_process_whose_host_is_gone() {
    let text = r#"
        mkfifo in; exec 3<>in
        mosrun --survive -2 perl -pe '$| = 1; exit if /end/' <in >out & p=$!
        echo 1 >&3; until_ok grep 1 out; until_ok at_node $p 2
        until_ok grep '^0 0x0 ' /proc/$p/syscall
        mos at 2 mosctl block; old=$(warden); kill -STOP $old; node_dies; kill -9 $old
        until_ok at_node $p 3; printf '2\nend\n' >&3
        wait $p && seq 2 | cmp - out || fail "$(cat out)"
        "#;
    playground(3, &script(text));
}
