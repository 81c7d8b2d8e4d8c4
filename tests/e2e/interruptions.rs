//! A syscall that mos interrupts for its own purposes has its native result.

use std::process::Command;

use crate::support::fixtures::old_kernel::masked_mos;
use crate::support::isolation::isolated;
use crate::support::scripts::run_by;
use crate::support::{MOS, Scratch, source};

/// `start CASE OPTION...` runs `interrupted.py`. Its stdin is fd 7, and `has_written` reads its stdout.
const PRELUDE: &str = r#"
cd $MOSIX_ROOT
export FREEZE_DIR=$PWD XDG_CACHE_HOME=$PWD/cache
mkfifo in out; exec 7<>in
READ=0 WRITE=1 PAUSE=34 RECVFROM=45
start() {
    rm -rf ready calm stop; case=$1; shift
    mosrun "$@" $(python) -S $program $case <in >out 2>errors & p=$!
    exec 8<out; until_ok test -e ready
}
is_in() { grep -q "^$1 $2" /proc/$p/task/*/syscall; }
host_is_stopped() { stopped=$(pgrep -r T -f '^mos-host' -P $(pgrep -d, -P $PPID)); }
warden_is_stopped() { stopped=$(pgrep -r T -f "^mos-warden .*pid:$p,"); }
mover_is_stopped() { stopped=$(pgrep -r T -f "^mos-mover .*pid:$p,"); }
ends_well() { until_ok test ! -e /proc/$p; wait $p || fail "$case: $(cat errors)"; }
has_written() { cat <&8 >>written; seq -f %7g 0 24999 | cmp - written || fail "$(wc -c written; cat errors)"; ends_well; }
"#;

fn with_fault(fault: &str, text: &str) {
    run(isolated(MOS), fault, text);
}

/// The program's main thread exits first, on a kernel that then cannot duplicate its fds.
fn without_fd_access(fault: &str, text: &str) {
    let mut mos = masked_mos();
    mos.envs([("MASK_THREAD_PIDFD", "1"), ("EXIT_MAIN_THREAD", "1")]);
    run(mos, fault, text);
}

fn with_and_without_fd_access(fault: &str, text: &str) {
    with_fault(fault, text);
    without_fd_access(fault, text);
}

fn run(mut mos: Command, fault: &str, text: &str) {
    let scratch = Scratch::new("interruptions");
    let (log, program) = (scratch.path().join("log"), source("signals/interrupted.py"));
    let variables = [
        ("MOS_FAULT", fault),
        // During pre-copy, the guest stays in its syscall.
        ("MOS_LIVE_FROM", "0"),
        (
            "MOS_LOG",
            "mos::guest::task::interrupt=debug,mos::migrate::fault=info",
        ),
        ("MOS_LOG_FILE", log.to_str().unwrap()),
    ];
    let script = format!("program={program:?}{PRELUDE}{text}");
    mos.envs(variables);
    run_by(mos, &["-n", "3", "--no-balance"], &script);
}

fn signal_during_failed_migration(text: &str) {
    let function = r#"
        signal() {
            mosmigrate --wait $p 3 2>/dev/null & migration=$!
            until_ok host_is_stopped; kill -USR1 $p; kill -9 $stopped
            ! wait $migration || fail "it has migrated"
        }"#;
    with_fault("node-3/target.ready:stop", &format!("{function}{text}"));
}

#[test]
fn a_signal_during_a_failed_migration_repeats_no_bytes() {
    signal_during_failed_migration(
        "
        start write -L -2; until_ok is_in $WRITE 0x1; signal; has_written",
    );
}

#[test]
fn a_signal_during_a_failed_migration_ends_a_wait() {
    signal_during_failed_migration(
        "
        for node in -2 -h; do
            start pause -L $node; until_ok is_in $PAUSE; signal; ends_well
            start read -L $node; until_ok is_in $READ 0x0; signal; ends_well
        done",
    );
}

#[test]
fn a_failed_return_does_not_shorten_a_write() {
    let text = r#"
        start write_all -L -2
        for attempt in $(seq 10); do
            # The request in flight then has written a part.
            until_ok is_in $WRITE 0x1; dd bs=4096 count=1 status=none <&8 >>written
            ! mosmigrate --wait $p home 2>/dev/null || fail "it has returned"
        done
        has_written
        "#;
    with_and_without_fd_access("mos-mover/target.verdict", text);
    with_and_without_fd_access("mos-mover/target.prepared", text);
}

#[test]
fn a_broken_control_connection_does_not_shorten_a_write() {
    let text = r#"
        breaks() { grep -c warden.control $MOS_LOG_FILE || :; }
        has_broken() { [ $(breaks) -ge $1 ]; }
        start write_all -L -2
        for attempt in 1 2; do
            until_ok is_in $WRITE 0x1; dd bs=4096 count=1 status=none <&8 >>written
            until_ok has_broken $(($(breaks) + 1))
        done
        has_written
        "#;
    with_and_without_fd_access("warden.control", text);
}

#[test]
fn a_blocked_writer_ends_with_its_host() {
    let text = r#"
        start write_all -L -2; until_ok is_in $WRITE 0x1
        pkill -9 -f '^mos-host' -P $(pgrep -d, -P $PPID); until_ok test ! -e /proc/$p
        ! wait $p && grep -q 'Lost communication' errors || fail "$(cat errors)"
        "#;
    with_and_without_fd_access("", text);
}

#[test]
fn a_signal_during_a_refused_capture_ends_a_wait() {
    let text = r#"
        for target in 2 freeze checkpoint; do
            start read_with_cpu_timer -L -h; until_ok is_in $READ 0x0
            mosmigrate --wait $p $target 2>refusal & request=$!
            until_ok mover_is_stopped; kill -USR1 $p; kill -CONT $stopped
            ! wait $request || fail "$target was not refused"
            grep -q 'CPU-time timer' refusal || fail "$target: $(cat refusal)"
            touch stop; ends_well
        done
        "#;
    with_fault("mos-mover/source.inner:stop", text);
}

#[test]
fn a_signal_during_the_loss_of_a_node_ends_a_wait() {
    let text = r#"
        start read --workers -L -h; until_ok is_in $READ 0x0
        move $p 2; until_ok is_in $READ 0x0
        pkill -STOP -f '^mos-host' -P $(pgrep -d, -P $PPID); until_ok host_is_stopped
        kill -USR1 $p; pkill -9 -r T -f '^mos-host' -P $(pgrep -d, -P $PPID); ends_well
        "#;
    with_fault("", text);
}

#[test]
fn a_late_interruption_does_not_shorten_the_next_write() {
    let text = r#"
        has_called_write() { is_in $WRITE 0x1 || grep "holding syscall $WRITE " $MOS_LOG_FILE; }
        start read_then_write --workers -L -h; move $p 2
        until_ok sh -c 'mosps -w | grep "unprotected: .*too much time"'; touch calm
        # The host has asked for the read to be interrupted, in order to renew the protection.
        until_ok grep warden.interrupter $MOS_LOG_FILE
        echo >&7; until_ok has_called_write; touch resume
        until_ok at_node $p 2; has_written
        "#;
    // The rest of the warden must run, since the host may first ask it for credit.
    with_fault("warden.interrupter:wait", text);
}

#[test]
fn a_peek_is_not_continued() {
    let text = r#"
        for route in "-h 2" "-2 3" "-2 home"; do
            set -- $route; start peek -L $1; until_ok is_in $RECVFROM 0x5
            move $p $2; echo >&7; ends_well
        done
        "#;
    with_fault("", text);
}

#[test]
fn a_packet_that_arrives_at_a_migration_is_complete() {
    let text = r#"
        has_received() { ! is_in $RECVFROM 0x4; }
        start packets -L -h; until_ok is_in $RECVFROM 0x4; move $p 2; until_ok is_in $RECVFROM 0x4
        mosmigrate $p 3 & until_ok warden_is_stopped
        echo >&7; until_ok has_received; kill -CONT $stopped
        until_ok at_node $p 3; touch stop; ends_well
        "#;
    with_fault("warden.interrupt:stop", text);
}

#[test]
fn a_departure_does_not_shorten_a_receive() {
    let text = r#"
        start stream -L -h; until_ok is_in $RECVFROM 0x4
        move $p 2; echo >&7; ends_well
        "#;
    with_and_without_fd_access("", text);
}

#[test]
fn a_process_whose_journal_would_be_unusable_rolls_back() {
    let text = r#"
        start compute --workers -L -h; move $p 2
        until_ok grep 'would not survive.*needs Linux 6.9' errors
        pkill -9 -f '^mos-host' -P $(pgrep -d, -P $PPID); until_ok at_node $p here
        touch stop; ends_well
        "#;
    without_fd_access("", text);
}
