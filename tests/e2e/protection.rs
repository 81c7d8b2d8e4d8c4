//! What recovery points cost, and that ordinary processes keep or regain their protection.

use crate::support::scripts::{faulty, playground, with_all};
use crate::support::{Scratch, source};

/// `start CASE OPTION...` runs `keep.py` and migrates it. `survives` kills its node, and checks the result.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
start() {
    rm -rf ready away done stop output; case=$1; shift
    mosrun "$@" $(python) -S $data/keep.py $case <${input:-/dev/null} >out 2>errors & p=$!
    until_ok test -e ready; move $p 2; touch away
}
is_protected() { at_node $p 2 && ! mosps -w | grep unprotected; }
node_dies() { kill -9 $(pgrep -f '^mos-host' -P $(pgrep -d, -P $PPID)); }
has_left() { ! at_node $p 2; }
ends_well() { touch stop; wait $p && [ "$(cat out)" = ok ] || fail "$case: $(cat out errors)"; }
survives() { is_protected || fail "$case: $(mosps -w)"; node_dies; until_ok has_left; ends_well; }
has_lines() { [ $(wc -l <output) = $1 ]; }
# A host reports at least every 512 kB. One that is lost before its first report leaves "null".
sent_bytes() { until_ok grep '"recovery":' errors; sed -n 's/.*"recovery":{"bytes":\([0-9]*\).*/\1/p; s/.*"recovery":null.*/0/p' errors; }
journal_kb() { du -Lk $(find /proc/$p/fd -lname "$PWD/*(deleted)") | cut -f1; }
"#;

fn script(text: &str) -> String {
    format!("data={:?}{PRELUDE}{text}", source("recovery"))
}

fn with_log(variables: &[(&str, &str)], text: &str) {
    let scratch = Scratch::new("protection");
    let log = scratch.path().join("log");
    let log = [
        (
            "MOS_LOG",
            "mos::recovery=debug,mos::guest::traffic=trace,mos::guest::rollback=info",
        ),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let options = ["-n", "2", "--no-balance"];
    with_all(&[&log, variables].concat(), &options, &script(text));
}

#[test]
fn a_compiler_restarts_instead_of_saving_its_heap() {
    let text = r#"
        has_closed() { has_lines 5 && [ /proc/$p/fd/3 -ef $data/keep.py ]; }
        start compiler --workers -L -h; until_ok has_closed
        [ $(journal_kb) -lt 2000 ] || fail "its journal has $(journal_kb) kB"
        survives; seq 5 | cmp - output || fail "$(cat output)"
        "#;
    playground(2, &script(text));
}

/// Once the deputy polls, its guest waits either in a notification or in a ptrace stop.
#[test]
fn a_syscall_without_a_point_is_intercepted_as_without_protection() {
    let text = r#"
        mkfifo input; exec 7<>input
        is_polling() { grep -E '^(23|270) ' /proc/$p/syscall; }
        start() {
            mosrun "$@" -L -h perl -e '$_ = ""; select $_, undef, undef, undef; print "ok"' <input >out 2>errors & p=$!
            until_ok is_polling; move $p 2; until_ok is_polling
            guest=$(mos at 2 mosps -V | awk -v p=$p '$4 == p { print $1 }'); [ -n "$guest" ] || fail "no guest"
            stops=$(grep -c 'tracing stop' /proc/$guest/status)
        }
        end() { echo >&7; ends_well; read <&7; }
        start --workers --no-survive; unprotected=$stops; end
        for case in --workers --survive; do
            start $case; is_protected || fail "$case: $(mosps -w)"
            [ $stops = $unprotected ] || fail "$case: the guest is in a ptrace stop"
            node_dies; until_ok has_left; end
        done
        "#;
    playground(2, &script(text));
}

/// Both threads wait for input after the burst, so only an interruption can renew the protection.
#[test]
fn a_process_is_protected_again_after_a_burst_of_effects() {
    let text = r#"
        mkfifo input commands; exec 7<>input 8<>commands
        input=commands start burst --workers -L -h 7>&-
        until_ok sh -c 'mosps -w | grep "unprotected: .*too much time"'; touch calm
        is_blocked() { [ $(cat /proc/$p/task/*/syscall | grep -c '^0 ') = 2 ]; }
        has_settled() { is_protected && is_blocked && is_protected; }
        until_ok test -e done; until_ok has_settled; node_dies; until_ok has_left
        echo line >&7; echo go >&8; exec 7>&-; ends_well
        "#;
    playground(2, &script(text));
}

#[test]
fn a_renewal_does_not_shorten_a_receive_that_waits_for_all() {
    let text = r#"
        start whole --workers -L -h
        until_ok sh -c 'mosps -w | grep "unprotected: .*too much time"'; touch calm
        # Nothing shows that a renewal was due, and has been left out.
        until_ok test -e done; sleep 3; ends_well
        "#;
    playground(2, &script(text));
}

#[test]
fn a_short_burst_is_a_gap_after_which_the_process_is_protected() {
    let text = r#"
        has_ended_gap() { grep -A1 ': gap$' $MOS_LOG_FILE | grep 'point of .*Ok'; }
        start transactions --workers -L -h; until_ok has_ended_gap; touch calm
        until_ok test -e done; until_ok is_protected; survives
        "#;
    with_log(&[], text);
}

/// The fault refuses the point that would follow the series.
#[test]
fn a_series_of_pwrite_calls_is_undone() {
    let text = r#"
        start chunks --workers -L -h; until_ok has_lines 500
        ! grep ': gap$' $MOS_LOG_FILE || fail "it was unprotected"
        points=$(grep -c 'point of .*Ok' $MOS_LOG_FILE); [ $points -lt 100 ] || fail "$points points"
        survives
        "#;
    with_log(&[("MOS_FAULT", "recovery.omissible")], text);
}

#[test]
fn undoing_pwrite_leaves_a_shared_offset_alone() {
    let text = r#"
        exec 3>shared; start inherited_chunks --workers -L -h; ln shared output; until_ok has_lines 500
        printf AAAA >&3; survives; printf BBBB >&3
        [ $(head -c8 output) = AAAABBBB ] && has_lines 500 || fail "$(head -1 output)"
        "#;
    with_log(&[("MOS_FAULT", "recovery.omissible")], text);
}

#[test]
fn a_loss_in_a_gap_is_reported_and_repeats_nothing() {
    let text = r#"
        start transactions --workers -L -h; until_ok has_left; touch calm stop; wait $p; status=$?
        [ $status = 137 ] && grep -q "was lost on" errors || fail "status $status: $(cat out errors)"
        ! grep -i assert errors || fail "it has resumed from before its effects"
        "#;
    with_log(&[("MOS_FAULT", "recovery.gap:die")], text);
}

#[test]
fn a_process_is_protected_again_after_socket_io_in_the_guest() {
    let text = r#"
        start stream --workers -L -h; until_ok grep "traffic.*$p" $MOS_LOG_FILE; touch calm
        until_ok test -e done; until_ok is_protected; survives
        "#;
    with_log(&[], text);
}

#[test]
fn a_young_job_postpones_a_large_point_and_then_compresses_it() {
    let text = r#"
        start growth --workers -L -h; until_ok test -e done; until_ok is_protected
        [ $(journal_kb) -lt 2500 ] || fail "4 MB of text take $(journal_kb) kB"
        survives
        "#;
    playground(2, &script(text));
}

#[test]
fn proc_files_shared_memory_and_private_mappings_are_recovered_on_any_node() {
    let text = r#"
        for case in proc_file shared_page private_file; do for lock in -L -l; do
            start $case --survive $lock; until_ok test -e done; survives
        done; done
        "#;
    playground(3, &script(text));
}

#[test]
fn a_fork_stays_remote_and_its_child_is_protected_at_once() {
    let text = r#"
        start fork --survive -L; until_ok test -e done; child=$(pgrep -P $p)
        until_ok at_node $child 2; survives
        "#;
    playground(2, &script(text));
}

#[test]
fn a_fork_is_repeated_if_its_child_is_lost_before_its_first_point() {
    let text = "start fork --survive -L; until_ok test -e done; until_ok has_left; ends_well";
    faulty("recovery.child:die", &script(text));
}

#[test]
fn another_writer_of_a_log_does_not_prevent_the_recovery() {
    let text = r#"
        start shared_log --survive -L; until_ok has_lines 4; echo 5 >>output
        survives; seq 5 | cmp - output || fail "$(cat output)"
        "#;
    playground(2, &script(text));
}

#[test]
fn the_memory_of_a_protected_worker_leaves_the_ram_of_its_home() {
    let text = r#"
        is_small() { [ $(awk '/^RssAnon/ { print $2 }' /proc/$p/status) -lt 20000 ]; }
        start home_copy --workers -L -h --summary=json; until_ok test -e done
        until_ok is_small; until_ok is_protected; survives
        for bytes in "$(sent_bytes)" "$(sed -n 's/.*"bytes_received":\([0-9]*\).*/\1/p' errors)"; do
            [ "$bytes" -lt 5000000 ] || fail "it has sent its memory home: $(cat errors)"
        done
        "#;
    playground(2, &script(text));
}

#[test]
fn a_copy_loop_continues_after_its_last_batch() {
    let text = r#"
        gcc -o copy $data/copy_loop.c || fail gcc
        mosrun --survive -L --summary ./copy >out 2>errors && [ $(cat out) = ok ] || fail "$(cat out errors)"
        # The summary follows the exit if the program ends while its mover is still at work.
        until_ok grep "was recovered" errors
        "#;
    faulty("recovery.batch:die", &script(text));
}

#[test]
fn a_recovery_is_reported_although_the_process_exits_before_its_mover() {
    let text = r#"
        gcc -o copy $data/copy_loop.c || fail gcc
        mkfifo end
        mosrun --survive -L --summary sh -c './copy & wait; echo $! >reaped; read line <end' >out 2>errors & job=$!
        is_stopped() { mover=$(pgrep -r T -f "^mos-mover .*pid:$(cat reaped),"); }
        until_ok test -s reaped; until_ok is_stopped
        # The warden now looks for processes that have exited.
        mosps >/dev/null
        kill -CONT $mover; echo >end; wait $job
        until_ok grep "was recovered" errors
        "#;
    faulty("recovery.batch:die,recovery.outcome:stop", &script(text));
}

#[test]
fn a_journal_stays_near_the_size_of_the_memory_that_it_saves() {
    let data = source("recovery");
    let text = format!("data={data:?} option=--survive seconds=0 rounds=1; . $data/churn.sh");
    playground(3, &text);
}

#[test]
fn the_summary_has_the_bytes_and_the_protected_share() {
    let text = r#"
        count='$sum += $_ for 1 .. 3e6; mkdir "effect"; rmdir "effect"'
        mosrun --survive -L -2 --summary perl -e "$count" 2>errors
        grep -E "recovery: (9.|100)% of the remote CPU time was protected, for [0-9.]* MB" errors || fail "$(cat errors)"
        (ulimit -f 9999; mosrun --workers -h --summary=json mosrun -L -2 perl -e "mkdir 'first'; $count" 2>errors)
        grep '"recovery":{"bytes":0,"protected_share":0.[0-4].*"journals":null' errors || fail "$(cat errors)"
        mosrun --survive -L -2 --summary=json perl -e "$count" 2>errors
        grep '"journals":{"peak_bytes":[1-9][0-9]*,"directories":\["'"$(pwd -P)"'"]}' errors || fail "$(cat errors)"
        "#;
    playground(2, &script(text));
}

/// The balancer would otherwise send a process that computes home after each migration between servers.
#[test]
fn saving_all_memory_is_not_taken_for_the_traffic_of_a_process() {
    let script = r#"
        cd $MOSIX_ROOT; log=$MOS_PLAYGROUND/node-3/etc/mosix/var/mosd.log
        rates() { sed -n 's/.*TRACE: Process .* call_mb: \([^,]*\),.*/\1/p' $log; }
        has_samples() { [ $(rates | wc -l) -ge $1 ]; }
        await_samples() { until_ok has_samples $(($(rates | wc -l) + 2)); }
        for option in --survive --workers; do
            rm -f ready go done
            mosrun $option -L -2 $(python) -S -c 'import os
data = os.urandom(30 << 20)
os.mkdir("ready")
while not os.path.exists("go"): sum(range(10**6))
os.mkdir("done")
while True: sum(range(10**6))' & p=$!
            until_ok rmdir ready; move $p 3
            await_samples; touch go; until_ok rmdir done; await_samples
            kill $p; wait $p
            rates | awk '$1 > 8 { exit 1 }' || fail "$option: $(rates | xargs) MB for each CPU second"
        done
    "#;
    let log = ("MOS_LOG", "warn,mos::node::sched::traffic=trace");
    with_all(&[log], &["-n", "3"], script);
}
