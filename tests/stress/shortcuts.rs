//! Direct streams with event loops, under random migration, and with signals from outside.

use mos::migrate::fault::LINK_POINT;

use crate::support::fixtures::shortcuts::PRELUDE;
use crate::support::scripts::faulty;
use crate::support::scripts::playground;

/// Some 10 MB fill the buffers at home before a shortcut begins.
#[test]
fn nor_do_those_of_event_loops() {
    let script = r#"
        few_at_home() { part=$(mosrun -L -2 ./lists $1 80 $2 whole) || { echo $* >wrong; return 0; }; [ $part -lt 25 ]; }
        for kind in pipe unix tcp; do for how in level edge; do
            ./lists $kind 5 $how || fail "natively: $kind $how"
            until_ok few_at_home $kind $how
        done; done
        [ ! -e wrong ] || fail "$(cat wrong)"
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// Shortcuts begin and end all the time, by what the programs do and by their moves.
#[test]
fn event_loops_miss_nothing() {
    let script = r#"
        for kind in pipe unix tcp; do for how in level edge; do
            mosrun -L -2 ./lists $kind 30 $how & job=$!
            while kill -0 $job; do
                for p in $job $(pgrep -P $job); do has_shortcut $p && mosmigrate --wait $p $((2 + RANDOM % 2)); done
                sleep 0.05
            done >/dev/null 2>&1
            wait $job || fail "$kind $how"
        done; done
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}

#[test]
fn nothing_is_lost_while_both_move() {
    let script = r#"
        for kind in pipe unix tcp; do for how in "" whole; do
            mosrun -L -2 ./streams $kind 40 $how >/dev/null & job=$!
            while kill -0 $job; do
                for p in $job $(pgrep -P $job); do has_shortcut $p && mosmigrate --wait $p $((2 + RANDOM % 2)); done
                sleep 0.02
            done >/dev/null 2>&1
            wait $job || fail "$kind $how"
        done; done
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}

#[test]
fn others_may_move_stop_kill_and_write() {
    let script = r#"
        of_home() { for p in $(pgrep -x $1); do grep -qz "^MOSIX_ROOT=$MOSIX_ROOT$" /proc/$p/environ && echo $p; done; }
        has_ended() { [ $(hidden $writer $reader) -lt 4 ]; }
        # Each with a new pipeline: after each short-lived shortcut the next one is tried later.
        for who in writer reader; do
            begin; move ${!who} home; move ${!who} 2; is_direct; end
            begin; kill -STOP ${!who}; until_ok has_ended; kill -CONT ${!who}; is_direct; end
        done
        # A third one writes: behind a full pipe, and while all goes on.
        begin; kill -STOP $reader; echo "a third one" >/proc/$writer/fd/1 & until_ok has_ended; kill -CONT $reader; wait $!; end $'a third one\n'
        begin; echo "a third one" >/proc/$writer/fd/1; until_ok test -s read; end $'a third one\n'
        begin; kill -9 $(of_home mos-warden | tail -n 1); until_ok known $writer; until_ok known $reader; end
        # What a process has written before it is killed is read.
        is_killed() { wait $job; [ $? = 137 ] || fail "mospipe has hidden a killed program"; }
        begin killed; touch stop; is_killed; cmp read written || fail "$(cat read) of $(cat written)"
        begin; kill -9 $reader; wait $job; [ ! -e /proc/$writer ] || fail "the writer has had no signal"
        # So is what had come from a node that has died.
        begin 2>errors; kill -9 $(mos at 2 mosps -A | awk '/counts/ { print $1 }'); is_killed
        ! grep "at checks line" errors || fail "the reader of a lost writer"
        "#;
    playground(3, &format!("{PRELUDE}{script}"));
}

#[test]
fn nor_do_those_of_waits_with_a_signal_mask() {
    let script = r#"
        few_at_home() { part=$(mosrun -L -2 ./masks $1 2000) || { echo $1 >wrong; return 0; }; [ $part -lt 50 ]; }
        for how in ppoll pselect epoll; do
            ./masks $how 2000 >/dev/null || fail "natively: $how"
            until_ok few_at_home $how
        done
        [ ! -e wrong ] || fail "$(cat wrong)"
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// xz polls, and does not wait in reads and writes.
#[test]
fn pipelines_give_what_they_give_natively() {
    let script = r#"
needs xz
        for line in "seq 1500000 | xz -0 | xz -d | gzip -1 | zcat | md5sum" "yes | tr y n | head -c 20000000 | tail -n 1"; do
            line="$line; echo \${PIPESTATUS[@]}"
            [ "$(mosrun -L -2 bash -c "$line" 2>&1)" = "$(bash -c "$line" 2>&1)" ] || fail "$line"
        done
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}

/// Both hosts live, and agree by way of home on what has arrived.
#[test]
fn a_link_that_breaks_loses_nothing() {
    let script = r#"
        for kind in pipe unix tcp; do mosrun -L -2 ./streams $kind 20 whole >/dev/null || fail $kind; done
        seq 2000000 >numbers; mospipe -2 -L "dd if=numbers status=none bs=5000" -3 -L "cmp - numbers" || fail "between two trees"
        "#;
    faulty(LINK_POINT, &format!("{PRELUDE}{script}"));
}

/// Forks, copies, flags, `pselect`, `epoll`, signals, opens by other names.
#[test]
fn whatever_is_done_with_them_the_bytes_are_the_same() {
    let script = r#"
        for kind in pipe unix tcp; do
            mosrun -L -2 ./streams $kind 30 || fail $kind
        done
        "#;
    playground(2, &format!("{PRELUDE}{script}"));
}
